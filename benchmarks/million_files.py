"""A volume of a million files beside one of 100,000: time for each file, and peak memory.

python -m benchmarks.million_files [--files 1000000] [--floor-files 100000]

Each size has a new daemon. The files have 1,100 bytes, which is just enough to need a blob each.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from benchmarks.measure import ratio, report
from tests.daemon_process import CACHE, DaemonProcess

FILE_BYTES, FILES_PER_DIRECTORY = 1_100, 1_000


def peak_mib(daemon: DaemonProcess) -> int:
    """Return the most memory that the daemon has had since the last call."""
    assert daemon.process is not None
    pid = daemon.process.pid
    found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    assert found is not None
    return int(found[1]) >> 10


def measure(files: int) -> dict[str, float]:
    figures: dict[str, float] = {}
    with tempfile.TemporaryDirectory(dir=CACHE) as name, DaemonProcess(Path(name, "d")) as daemon:
        for number in range(files):
            path = Path(name, "data", str(number // FILES_PER_DIRECTORY), f"{number}.jpg")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(os.urandom(FILE_BYTES))
        daemon.hostctl("volume", "create", "v").check_returncode()
        for verb, *paths in (("put", "data", "/d"), ("get", "/d", "back")):
            os.sync()
            peak_mib(daemon)
            started_s = time.perf_counter()
            command = [sys.executable, "-m", "hostd.cli", "-q", "volume", verb, "v", *paths]
            env = {**daemon.environ, "XDG_CACHE_HOME": name}
            _, status, usage = os.wait4(subprocess.Popen(command, env=env, cwd=name).pid, 0)
            assert status == 0, command
            figures[f"{verb}_us_per_file"] = (time.perf_counter() - started_s) / files * 1e6
            figures[f"{verb}_client_mib"] = usage.ru_maxrss >> 10
            figures[f"{verb}_daemon_mib"] = peak_mib(daemon)
        assert sum(len(names) for _, _, names in os.walk(Path(name, "back"))) == files
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=1_000_000)
    parser.add_argument("--floor-files", type=int, default=100_000)
    options = parser.parse_args()
    floor, ours = measure(options.floor_files), measure(options.files)
    report(
        "million_files",
        {
            row: {"ours": round(ours[row]), "floor": round(low), "times": ratio(ours[row], low)}
            for row, low in floor.items()
        },
    )


if __name__ == "__main__":
    main()
