"""The start of a sandbox, a command in it, and the time from ``hostctl submit`` to a job's start.

``against_release`` runs this file in a release's tree too, so it uses only what 0.2.0 has.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections.abc import Callable

import hostd
from benchmarks.measure import daemon, report, summary, timed
from benchmarks.slurm import Hostd, keep_run_in_memory

WARM_UP = 3
SHORT_JOB = ("submit", "--wait", "--no-files", "true")


def sandbox_start_s(image: hostd.Image) -> float:
    """Return the time until ``Sandbox.create`` has returned."""
    begin = time.perf_counter()
    with hostd.Sandbox.create(image=image, isolation="runc"):
        return time.perf_counter() - begin


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=30)
    parser.add_argument(
        "--in-turns", action="store_true", help="measure what each line of input names"
    )
    options = parser.parse_args()
    keep_run_in_memory()
    image = hostd.Image.debian_slim()
    with (
        daemon() as process,
        tempfile.TemporaryDirectory() as directory,
        hostd.Sandbox.create(image=image, isolation="runc") as sandbox,
    ):
        measures: dict[str, Callable[[], float]] = {
            "sandbox_start": lambda: sandbox_start_s(image),
            "sandbox_exec": lambda: timed(lambda: sandbox.exec("true").wait()),
            "submit_to_running": Hostd(process, directory).to_running,
            "submit_and_wait": lambda: timed(lambda: process.hostctl(*SHORT_JOB, check=True)),
        }
        if options.in_turns:
            for line in sys.stdin:
                print(measures[line.strip()](), flush=True)
            return
        rounds = range(WARM_UP + options.rounds)
        times = {name: [measure() for _ in rounds] for name, measure in measures.items()}
    report("work_starts", {name: summary(each[WARM_UP:]) for name, each in times.items()})


if __name__ == "__main__":
    main()
