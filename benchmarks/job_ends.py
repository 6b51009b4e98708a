"""What jobs pay for directories that honour fsync, beside a release whose directories ignore it.

Both sides run an array of short tasks, and then ``submit --wait`` of a job that writes one file
while a colleague's job loads the disk. The sides take turns, each with a fresh data directory and
with all that this machine's kernel offers.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import statistics
import tempfile
import time
from pathlib import Path

from benchmarks.measure import ratio, report
from hostd.linux.kernel import OWN_KERNEL
from tests.cluster.lab import give_base_image, installed
from tests.daemon_process import CACHE, ROOT, DaemonProcess
from tests.releases import unpack_release

RELEASE = "0.4.0"
LOADS = {
    "quiet": "sleep 1",
    "checkpoints": "dd if=/dev/zero of=/tmp/new bs=4M count=1000 status=none; mv /tmp/new /tmp/old",
    "small_files": "mkdir /tmp/d; head -c 2G /dev/zero | split -a 6 -b 20k - /tmp/d/; rm -r /tmp/d",
}
WRITES = "head -c 5000 /dev/urandom >result"
LOAD_BEGINS_S = 4


def submit(host: DaemonProcess, script: str, *options: str) -> str:
    """Submit a job, and return what hostctl prints."""
    words = "-q", "submit", "--no-files", "--cpu", "0.5", *options, "--", "sh", "-c", script
    return host.hostctl(*words, timeout_s=900, check=True).stdout.strip()


def waited_s(host: DaemonProcess, script: str, *options: str) -> float:
    """Return the time from the command to the job's end."""
    began_s = time.perf_counter()
    submit(host, script, "--wait", *options)
    return time.perf_counter() - began_s


def measure(source: Path, tasks: int, seconds: float) -> dict[str, list[float]]:
    """Return the times of one round, with the daemon of a source tree."""
    with tempfile.TemporaryDirectory(dir=CACHE) as top:
        host = DaemonProcess(Path(top, "data"))
        host.program = installed(Path(top, "opt"), source=source)
        host.client_source = source
        host.kernel = OWN_KERNEL
        asyncio.run(give_base_image(host.data_dir, source))
        with host:
            waited_s(host, WRITES)
            os.sync()
            times = {"array": [waited_s(host, "true", "--array", f"1-{tasks}")]}
            for name, load in LOADS.items():
                job = submit(host, f"while :; do {load}; done", "--grace", "0", "--time", "10m")
                time.sleep(LOAD_BEGINS_S)
                until_s = time.monotonic() + seconds
                while time.monotonic() < until_s:
                    times.setdefault(name, []).append(waited_s(host, WRITES))
                host.hostctl("-y", "job", "cancel", job, check=True)
                host.hostctl("attach", job)
                os.sync()
    return times


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--tasks", type=int, default=1_000)
    parser.add_argument("--seconds", type=float, default=15, help="under each load")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as other:
        sources = unpack_release(RELEASE, Path(other)), ROOT
        rounds = [
            [measure(source, options.tasks, options.seconds) for source in sources]
            for _ in range(options.rounds)
        ]
    figures = {}
    for name in rounds[0][0]:
        there, here = ([s for each in rounds for s in each[side][name]] for side in (0, 1))
        figures[name] = {
            "here_vs_there": ratio(statistics.median(here), statistics.median(there)),
            "median_s": [round(statistics.median(each), 3) for each in (here, there)],
            "slowest_s": [round(max(each), 3) for each in (here, there)],
            "tries": [len(here), len(there)],
        }
    report("job_ends", figures)


if __name__ == "__main__":
    main()
