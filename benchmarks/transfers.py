"""Many small files on their way to a host and back, beside rsync and sync on the same disk.

python -m benchmarks.transfers [--files 20000] [--project-files 5000] [--rounds 3]

The distant rows go through TCP with a round trip of 30 ms, beside the same without a delay.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import tempfile
from functools import partial
from pathlib import Path

from benchmarks.distance import distant
from benchmarks.measure import new_daemon, ratio, report, timed, touch_memory
from hostd.ids import new_id
from tests.daemon_process import CACHE, DaemonProcess, free_port

FILE_BYTES, DIRECTORIES = 20_000, 200
ROUND_TRIP_S = 0.03
USER = new_id("us")[:20]


def make_files(top: Path, count: int) -> Path:
    for number in range(count):
        path = top / str(number % DIRECTORIES) / f"{number}.jpg"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(FILE_BYTES))
    os.sync()
    return top


def rsync_s(source: Path, target: Path) -> float:
    script = 'rsync -a "$0/" "$1/" && sync -f "$1"'
    return timed(lambda: subprocess.run(["sh", "-c", script, source, target], check=True))


def one_round(
    daemon: DaemonProcess, top: Path, files: int, project_files: int
) -> dict[str, tuple[float, float]]:
    """Return the seconds of each transfer, and those of rsync."""

    def hostctl_s(*words: object) -> float:
        touch_memory(2 * files * FILE_BYTES)
        run = partial(daemon.hostctl, "-q", *map(str, words), cwd=project, timeout_s=3_600)
        return timed(lambda: run().check_returncode())

    data, project = make_files(top / "data", files), make_files(top / "project", project_files)
    name = new_id("vo")
    hostctl_s("volume", "create", name)
    found = {
        "volume_put": (hostctl_s("volume", "put", name, data), rsync_s(data, top / "1")),
        "volume_get": (hostctl_s("volume", "get", name, "/", top / "2"), rsync_s(data, top / "3")),
    }
    for row in ("first_submit", "submit_again"):
        (project / "train.py").write_text(f"print({row!r})\n")
        os.sync()
        found[row] = hostctl_s("submit", "--wait", "true"), rsync_s(project, top / "4")
    hostctl_s("--yes", "volume", "delete", name)
    return found


def over_tcp(daemon: DaemonProcess, top: Path, files: int, round_trip_s: float) -> list[float]:
    """Return the seconds of a put and a get through a relay."""
    data, name = make_files(top / f"data-{round_trip_s}", files), new_id("vo")
    token = daemon.client().request("POST", "/api/v1/tokens", {"user": USER})["token"]
    with distant(int(str(daemon.settings["api.listen"]).rpartition(":")[2]), round_trip_s) as port:
        env = {"HOSTD_URL": f"http://127.0.0.1:{port}", "HOSTD_TOKEN": token}

        def volume_s(*words: object) -> float:
            touch_memory(2 * files * FILE_BYTES)
            run = partial(daemon.hostctl, "-q", "--yes", "volume", *map(str, words), env=env)
            return timed(lambda: run().check_returncode())

        volume_s("create", name)
        found = [volume_s("put", name, data, "/d"), volume_s("get", name, "/d", f"{data}-back")]
        volume_s("delete", name)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=20_000)
    parser.add_argument("--project-files", type=int, default=5_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    rounds = []
    with new_daemon(**{"api.listen": f"127.0.0.1:{free_port()}"}) as daemon:
        daemon.client().request("POST", "/api/v1/users", {"name": USER, "role": "user"})
        daemon.hostctl("submit", "--wait", "--no-files", "true").check_returncode()
        for _ in range(options.rounds):
            with tempfile.TemporaryDirectory(dir=CACHE) as top:
                rounds.append(one_round(daemon, Path(top), options.files, options.project_files))
            with tempfile.TemporaryDirectory(dir=CACHE) as top:
                far, near = (
                    over_tcp(daemon, Path(top), options.files, s) for s in (ROUND_TRIP_S, 0)
                )
                rounds[-1].update(distant_put=(far[0], near[0]), distant_get=(far[1], near[1]))
    figures = {}
    for row in rounds[0]:
        ours, floor = (statistics.median(each[row][side] for each in rounds) for side in (0, 1))
        figures[row] = {
            "s": round(ours, 2),
            "floor_s": round(floor, 2),
            "times": ratio(ours, floor),
        }
    report("transfers", figures)


if __name__ == "__main__":
    main()
