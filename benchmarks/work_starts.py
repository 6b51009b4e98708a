"""The start of a sandbox, a command in it, a job's start, a cached build, and an array.

The figures that end in ``cpu`` are the processor time of the daemon's own process, with all its
threads, for one sandbox from its start to its end and for one command whose output is read,
and for a job that prints 20,000 lines, without and with a secret that is searched for in them.

``against_release`` runs this file in the last release's tree too, so it uses only what that has.
"""

from __future__ import annotations

import argparse
import functools
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import hostd
from benchmarks.measure import daemon, report, summary, timed
from benchmarks.slurm import Hostd, keep_run_in_memory

WARM_UP = 3
SHORT_JOB = ("submit", "--wait", "--no-files", "true")
VOLUME_JOB = ("submit", "--wait", "--no-files", "--volume", "starts:/v")
ARRAY = (*VOLUME_JOB, "--array", "1-20", "sh", "-c", "echo $(date +%N) >/v/$HOSTD_ARRAY_INDEX")
"""Each task writes a file, so the next ones start while it is being committed."""
CHECKPOINT = "own=/v/model-$HOSTD_ARRAY_INDEX; head -c 2M /dev/urandom >$own.tmp; mv $own.tmp $own"
CHECKPOINTS = (
    *VOLUME_JOB,
    "--cpu",
    "0.05",
    "--array",
    "1-32",
    f"for _ in 1 2 3; do {CHECKPOINT}; done",
)
DATA_SET = ("submit", "--wait", "--no-files", "--volume", "data-set:/v")
DATA_SET_FILES = 10_000
LINES = "seq -f 'step %g of the run at https://tracker.example/runs: loss 0.25, lr 3e-4' 20000"
LOGGING_JOB = ("-q", "submit", "--wait", "--no-files")
SECRET = (
    "TRACKER_KEY=3f9a61c07be24d58a1c6",
    "DATABASE=postgres://lab:p%40ss-w0rd-17@db",
    "DEBUG=1",
)
SOURCE_FILES = 100
SANDBOXES, COMMANDS = 5, 20
"""One measurement of processor time is the mean of so many."""


def write_project(top: Path) -> None:
    """Write a Dockerfile that copies some sources."""
    (top / "src").mkdir(parents=True)
    for number in range(SOURCE_FILES):
        (top / f"src/{number}.c").write_text(f"int part_{number};\n")
    (top / "Dockerfile").write_text("FROM debian_slim\nCOPY src /src\nRUN cat /src/* >/all\n")


def sandbox_start_s(image: hostd.Image) -> float:
    """Return the time until ``Sandbox.create`` has returned."""
    begin = time.perf_counter()
    with hostd.Sandbox.create(image=image, isolation="runc"):
        return time.perf_counter() - begin


def run_command(sandbox: hostd.Sandbox) -> None:
    """Run a command as a harness does, which reads both streams and the status."""
    process = sandbox.exec("echo", "answer")
    assert (process.stdout.read(), process.stderr.read(), process.wait()) == ("answer\n", "", 0)


def cpu_s(pid: int, work: Callable[[], object], count: int) -> float:
    """Return the processor time that a process uses for each repetition of some work."""
    clock = (~pid << 3) | 2  # As clock_getcpuclockid(3) makes it. /proc counts only ticks of 10 ms.
    begin = time.clock_gettime(clock)
    for _ in range(count):
        work()
    return (time.clock_gettime(clock) - begin) / count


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
        hostd.Sandbox.create(image=image, isolation="runc", timeout=86_400) as sandbox,
    ):
        project = Path(directory, "project")
        write_project(project)
        process.hostctl("volume", "create", "starts", check=True)
        process.hostctl("secret", "create", "starts", *SECRET, check=True)

        assert process.process is not None
        pid = process.process.pid

        def command_s(*words: str) -> float:
            return timed(lambda: process.hostctl(*words, check=True))

        def log_cpu_s(*options: str) -> float:
            return cpu_s(pid, lambda: command_s(*LOGGING_JOB, *options, LINES), 1)

        @functools.cache
        def write_data_set() -> None:
            process.hostctl("volume", "create", "data-set", check=True)
            pieces = f"head -c {DATA_SET_FILES * 4}K /dev/urandom | split -a 4 -b 4K - /v/"
            command_s(*DATA_SET, pieces)

        def first_epoch_s() -> float:
            """Each job has a new overlay, in which no file has been opened yet."""
            write_data_set()
            return command_s(*DATA_SET, "cat /v/* >/dev/null")

        measures: dict[str, Callable[[], float]] = {
            "sandbox_start": lambda: sandbox_start_s(image),
            "sandbox_exec": lambda: timed(lambda: sandbox.exec("true").wait()),
            "sandbox_cpu": lambda: cpu_s(pid, lambda: sandbox_start_s(image), SANDBOXES),
            "command_cpu": lambda: cpu_s(pid, lambda: run_command(sandbox), COMMANDS),
            "log_cpu": log_cpu_s,
            "log_with_secret_cpu": lambda: log_cpu_s("--secret", "starts"),
            "submit_to_running": Hostd(process, directory).to_running,
            "submit_and_wait": lambda: command_s(*SHORT_JOB),
            "job_with_volume": lambda: command_s(*VOLUME_JOB, "true"),
            "array_with_volume": lambda: command_s(*ARRAY),
            "tasks_with_checkpoints": lambda: command_s(*CHECKPOINTS),
            "cold_data_set": first_epoch_s,
            "cached_build": lambda: command_s("build", str(project)),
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
