"""A job's start after one file was added to a large volume, beside the same start in a release.

A start's cost is the processor time of the daemon and of all its children, from the submission
until a second after the job's end. In further starts, a client asks the daemon without a break.
The most processor time that the loop's thread uses between two answers bounds its longest pause.
"""

from __future__ import annotations

import argparse
import contextlib
import io
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil

import hostd
from benchmarks.against_release import RELEASE, ROOT, environment, prepare
from benchmarks.measure import new_daemon, ratio, report
from hostd.linux.kernel import OWN_KERNEL, SWITCH_VARIABLE
from tests.daemon_process import CACHE, DaemonProcess

TIMEOUT_S = 3_000
SETTLE_S = 1.0
ASK_EVERY_S = 0.01


def add_files(volume: hostd.Volume, numbers: range, per_directory: int) -> None:
    with volume.batch_upload() as batch:
        for each in numbers:
            batch.put_file(io.BytesIO(b"%2000d" % each), f"{each // per_directory}/{each}")


def run_job(daemon: DaemonProcess, volume: str) -> None:
    words = ("submit", "--wait", "--no-files", "--volume", f"{volume}:/data:ro", "cat", "/data/0/0")
    daemon.hostctl(*words, check=True, timeout_s=TIMEOUT_S)
    time.sleep(SETTLE_S)


def processor_s(pid: int) -> float:
    top = psutil.Process(pid)
    total = 0.0
    for each in (top, *top.children(recursive=True)):
        with contextlib.suppress(psutil.NoSuchProcess):
            total += sum(each.cpu_times()[:4])
    return total


def longest_pause_s(daemon: DaemonProcess, pid: int) -> float:
    def loop_s() -> float:
        return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0]) / 1e9

    longest_s = 0.0
    with ThreadPoolExecutor(1) as thread:
        before_s = loop_s()
        job = thread.submit(run_job, daemon, "large")
        while not job.done():
            time.sleep(ASK_EVERY_S)
            daemon.client().request("GET", "/api/v1/upload-limits")
            now_s = loop_s()
            longest_s = max(longest_s, now_s - before_s)
            before_s = now_s
        job.result()
    return longest_s


def measure(files: int, per_directory: int, rounds: int) -> dict[str, float]:
    """Measure the tree in which this file lies. A volume of one file gives the floor."""
    figures = {}
    with new_daemon(**{"fs.mode": "erofs"}) as daemon:
        assert daemon.process is not None
        pid = daemon.process.pid
        daemon.hostctl("cas", "verify", check=True)  # Or the image is hashed during the starts.
        for name, count in (("small", 1), ("large", files)):
            volume = hostd.Volume.from_name(name, create_if_missing=True)
            add_files(volume, range(count), per_directory)
            run_job(daemon, name)
            costs = []
            for number in range(count, count + rounds):
                add_files(volume, range(number, number + 1), per_directory)
                before_s = processor_s(pid)
                run_job(daemon, name)
                costs.append(processor_s(pid) - before_s)
            figures[f"{name}_volume_processor_s"] = round(statistics.median(costs), 3)
        volume = hostd.Volume.from_name("large")
        pauses = []
        for number in range(files + rounds, files + 2 * rounds):
            add_files(volume, range(number, number + 1), per_directory)
            pauses.append(longest_pause_s(daemon, pid))
    return figures | {"longest_pause_processor_s": round(max(pauses), 3)}


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=300_000)
    parser.add_argument("--per-directory", type=int, default=1_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--commit", default=RELEASE)
    parser.add_argument("--alone", action="store_true", help="measure only this tree")
    options = parser.parse_args()
    if options.alone:
        print(json.dumps(measure(options.files, options.per_directory, options.rounds)))
        return
    command = [sys.executable, "-m", "benchmarks.volume_start", "--alone", *sys.argv[1:]]
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as top:
        other = Path(top, "other")
        prepare(other, options.commit)
        shutil.copy(__file__, other / "benchmarks")
        here, there = (
            json.loads(subprocess.check_output(command, cwd=tree, env=env, timeout=TIMEOUT_S))
            for tree, env in (
                (ROOT, {**os.environ, SWITCH_VARIABLE: OWN_KERNEL}),
                (other, environment(other)),
            )
        )
    figures = {
        name: {"here_vs_there": ratio(value, there[name]), "here": value, "there": there[name]}
        for name, value in here.items()
    }
    report("volume_start", {"commit": options.commit, "files": options.files, **figures})


if __name__ == "__main__":
    main()
