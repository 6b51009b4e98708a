"""The start of a sandbox, a command in it, and the time from ``hostctl submit`` to a job's start.

``against_release`` runs this file in a release's tree too, so it uses only what 0.2.0 has.
"""

from __future__ import annotations

import argparse
import tempfile
import time

import hostd
from benchmarks.measure import daemon, report, summary, timed
from benchmarks.slurm import Hostd, keep_run_in_memory

WARM_UP = 3


def sandbox_start_s(image: hostd.Image) -> float:
    """Return the time until ``Sandbox.create`` has returned."""
    begin = time.perf_counter()
    with hostd.Sandbox.create(image=image, isolation="runc"):
        return time.perf_counter() - begin


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=30)
    rounds = range(WARM_UP + parser.parse_args().rounds)
    keep_run_in_memory()
    image = hostd.Image.debian_slim()
    with daemon() as process, tempfile.TemporaryDirectory() as directory:
        jobs = Hostd(process, directory)
        starts = [sandbox_start_s(image) for _ in rounds]
        with hostd.Sandbox.create(image=image, isolation="runc") as sandbox:
            commands = [timed(lambda: sandbox.exec("true").wait()) for _ in rounds]
        submissions = [jobs.to_running() for _ in rounds]
    times = {"sandbox_start": starts, "sandbox_exec": commands, "submit_to_running": submissions}
    report("work_starts", {name: summary(each[WARM_UP:]) for name, each in times.items()})


if __name__ == "__main__":
    main()
