"""``hostd export`` of a volume from a backup, beside one with a tenth of the files, and ``cp``.

python -m benchmarks.export [--files 100000] [--rounds 3]

The files have 1,100 bytes, which is just enough to need a blob each. The time to export an empty
volume is subtracted, since the command's start would otherwise flatter the larger size.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from benchmarks.measure import ratio, report
from benchmarks.million_files import FILE_BYTES, FILES_PER_DIRECTORY
from tests.daemon_process import CACHE, DaemonProcess
from tests.support.backups import back_up
from tests.support.exports import export_command


def make_backup(top: Path, files: int) -> None:
    """Back up a new lab whose only volume has the files of ``top / "files"``."""
    (top / "files").mkdir(parents=True)
    (top / "passphrase").write_text("a passphrase of the lab")
    for number in range(files):
        path = top / "files" / str(number // FILES_PER_DIRECTORY) / f"{number}.jpg"
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(os.urandom(FILE_BYTES))
    with DaemonProcess(top / "data") as daemon:
        daemon.hostctl("volume", "create", "v").check_returncode()
        if files:
            put = "volume", "put", "v", str(top / "files"), "/d"
            daemon.hostctl(*put, timeout_s=3_000).check_returncode()
        back_up(daemon, top, "backup")


def run(command: list[str]) -> tuple[float, float]:
    """Return a command's wall time and processor time in seconds."""
    os.sync()
    before, started_s = os.times(), time.perf_counter()
    subprocess.run(command, check=True, capture_output=True)
    return time.perf_counter() - started_s, sum(os.times()[2:4]) - sum(before[2:4])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    sizes = {"empty": 0, "small": options.files // 10, "large": options.files}
    times: dict[str, list[tuple[float, float]]] = {name: [] for name in (*sizes, "cp")}
    with tempfile.TemporaryDirectory(dir=CACHE) as top:
        for name, files in sizes.items():
            make_backup(Path(top, name), files)
        for turn in range(options.rounds):
            for name, files in sizes.items():
                target = Path(top, name, f"export-{turn}")
                times[name].append(run(export_command(Path(top, name, "backup"), "--to", target)))
                assert sum(1 for _ in target.rglob("*.jpg")) == files
            copy = 'cp -a "$0" "$1" && sync -f "$1"'
            times["cp"].append(run(["sh", "-c", copy, f"{top}/large/files", f"{top}/cp-{turn}"]))
    figures = {}
    for column, clock in enumerate(("wall", "processor")):
        took = {name: statistics.median(e[column] for e in found) for name, found in times.items()}
        small, large = ((took[e] - took["empty"]) / sizes[e] * 1e6 for e in ("small", "large"))
        figures[clock] = {
            "start_s": round(took["empty"], 2),
            "us_per_file": round(large),
            "floor_us_per_file": round(small),
            "times": ratio(large, small),
            "times_cp": ratio(took["large"], took["cp"]),
        }
    report("export", figures)


if __name__ == "__main__":
    main()
