"""Batch jobs beside a tuned Slurm in the same run: from submit to running, and an array of no-ops.

Slurm is Debian's packages, unpacked and not installed. It runs in namespaces of its own, with only
a loopback, and ends with the benchmark. Without apt the benchmark says so and measures hostd alone.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import hostd
from benchmarks.bare_containers import bare_containers_s
from benchmarks.measure import daemon, ratio, report, summary, timed
from hostd.runtime import syscalls
from tests.daemon_process import DaemonProcess
from tests.real_slurm import TIMEOUT_S, RealSlurm, real_slurm, until

AT_ONCE = 16
"""Tasks of the array. Slurm refills its slots once a second, so fewer would be unfair to it."""
SCRIPT = "#!/bin/sh\ndate +%s%N\n"


class Slurm:
    """Jobs through the real Slurm's commands."""

    def __init__(self, real: RealSlurm) -> None:
        self._top, self.run = real.top, real.run
        (real.top / "job.sh").write_text(SCRIPT)

    def to_running(self) -> float:
        begin_ns = time.time_ns()
        output = self._top / f"slurm-{self.run('sbatch', '--parsable', 'job.sh')}.out"
        until("Slurm's job runs", lambda: output.exists() and output.read_text(), 0.05)
        self._drain(0.02)
        return (int(output.read_text()) - begin_ns) / 1e9

    def array(self, tasks: int) -> None:
        indexes = f"--array=0-{tasks - 1}%{AT_ONCE}"
        job = self.run("sbatch", "--parsable", indexes, "--output=/dev/null", "--wrap=true")
        self._drain(0.25)
        assert not self.run("squeue", "-h", "-j", job, "--states=FAILED,CANCELLED,NODE_FAIL")

    def _drain(self, pause_s: float) -> None:
        until("Slurm's queue is empty", lambda: not self.run("squeue", "-h"), pause_s)


@contextmanager
def slurm() -> Iterator[Slurm | None]:
    if shutil.which("apt-get") is None:
        yield None
        return
    with real_slurm(cores=AT_ONCE) as real:
        yield Slurm(real)


class Hostd:
    """The same through ``hostctl``, from a directory with the script."""

    def __init__(self, process: DaemonProcess, directory: str) -> None:
        self._process = process
        self._directory = directory
        Path(directory, "job.sh").write_text(SCRIPT)
        # Once after each boot a host hashes its images; else it would do so beside the array.
        process.hostctl("cas", "verify", check=True)

    def _run(self, *words: str) -> hostd.Job:
        done = self._process.hostctl("-q", "submit", *words, cwd=self._directory, check=True)
        job = hostd.Job.from_id(done.stdout.strip())
        assert job.wait(TIMEOUT_S)["state"] == "succeeded"
        return job

    def to_running(self) -> float:
        begin_ns = time.time_ns()
        logs = self._run("job.sh").logs
        until("the log has its line", lambda: logs.tail(1), 0.02)
        return (int(next(logs.fetch()).text) - begin_ns) / 1e9

    def array(self, tasks: int) -> None:
        cores = str((os.cpu_count() or 1) / AT_ONCE)
        self._run("--cpu", cores, "--array", f"0-{tasks - 1}%{AT_ONCE}", "true")


def measure(system: Slurm | Hostd, rounds: int, tasks: int) -> dict[str, list[float]]:
    """Slurm starts batch jobs on the tick of a second, so the moment of a submission matters."""
    system.to_running()
    in_a_row = [system.to_running() for _ in range(rounds)]
    at_random = []
    for number in random.sample(range(rounds), rounds):
        time.sleep(1 + number / rounds)
        at_random.append(system.to_running())
    array = [timed(lambda: system.array(tasks))]
    return {"to_running": in_a_row, "to_running_after_a_pause": at_random, "array": array}


def keep_run_in_memory() -> None:
    """Make /run a tmpfs for this process and its children, as it is on every host with systemd."""
    if subprocess.check_output(["stat", "-f", "-c", "%T", "/run"], text=True).strip() != "tmpfs":
        syscalls.unshare(syscalls.CLONE_NEWNS)
        syscalls.mount("none", "/", flags=syscalls.MS_REC | syscalls.MS_SLAVE)
        syscalls.mount("tmpfs", "/run", "tmpfs", data="mode=755")


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--tasks", type=int, default=1_000)
    options = parser.parse_args()
    keep_run_in_memory()
    with slurm() as peer:
        version = peer.run("sinfo", "--version") if peer else "not measured: there is no apt-get"
        theirs = measure(peer, options.rounds, options.tasks) if peer else {}
    with daemon() as process, tempfile.TemporaryDirectory() as directory:
        ours = measure(Hostd(process, directory), options.rounds, options.tasks)
    figures: dict[str, object] = {"slurm": version, "tasks": options.tasks, "at_once": AT_ONCE}
    for name, seconds in ours.items():
        both: dict[str, object] = {"hostd": summary(seconds)}
        if name in theirs:
            both["slurm"] = summary(theirs[name])
            both["vs_slurm"] = ratio(statistics.median(seconds), statistics.median(theirs[name]))
        figures[name] = both
    figures["tasks_per_s"] = round(options.tasks / ours["array"][0], 1)
    bare_s = bare_containers_s(options.tasks, AT_ONCE)
    figures["bare_containers_per_s"] = round(options.tasks / bare_s, 1)
    figures["array_vs_bare_containers"] = ratio(ours["array"][0], bare_s)
    bars = {"to_running": "<= 0.3", "array": "<= 0.35", "tasks_per_s": ">= 150"}
    report("slurm", {**figures, "bars": bars})


if __name__ == "__main__":
    main()
