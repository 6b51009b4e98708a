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
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import hostd
from benchmarks.measure import daemon, ratio, report, summary, timed
from hostd.runtime import syscalls
from tests.daemon_process import DaemonProcess
from tests.kept import kept

PACKAGES = ("slurmctld", "slurmd", "slurm-client", "munge")
AT_ONCE = 16
"""Tasks of the array. Slurm refills its slots once a second, so fewer would be unfair to it."""
TIMEOUT_S = 1_800.0
SCRIPT = "#!/bin/sh\ndate +%s%N\n"
CONFIGURATION = """
ClusterName=peer
SlurmctldHost=localhost
SlurmUser=root
AuthInfo=socket={top}/munge.sock
StateSaveLocation={top}/state
SlurmdSpoolDir={top}/spool
SlurmctldPidFile={top}/slurmctld.pid
SlurmdPidFile={top}/slurmd.pid
SlurmctldDebug=error
SlurmdDebug=error
MailProg=/bin/true
ProctrackType=proctrack/pgid
TaskPlugin=task/none
JobAcctGatherType=jobacct_gather/none
MpiDefault=none
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,sched_interval=1,default_queue_depth=1000
MaxArraySize=100001
MaxJobCount=200000
SlurmdParameters=config_overrides
NodeName=localhost CPUs={cores}
PartitionName=all Nodes=localhost Default=YES
"""
START = """
set -e
ip link set lo up
ip address add 192.0.2.1/32 dev lo  # Names resolve only where there is an address besides 127.0.0.1.
hostname localhost
[ ! -d {packages}/usr ] || mount -t overlay -o lowerdir={packages}/usr:/usr overlay /usr
head -c 64 /dev/urandom > munge.key
chmod 600 munge.key
munged --force --socket {top}/munge.sock --key-file {top}/munge.key --pid-file {top}/munge.pid \\
    --log-file {top}/munge.log --seed-file {top}/munge.seed
mkdir state spool
slurmctld -D &
slurmd -D &
touch started
wait
"""


def until(what: str, is_done: Callable[[], object], pause_s: float) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not is_done():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(pause_s)


def unpack(into: Path) -> None:
    """The files of those packages, and of what they need, that this machine lacks."""
    plan = ["apt-get", "--simulate", "install", "--no-install-recommends", *PACKAGES]
    lines = subprocess.check_output(plan, text=True).splitlines()
    if names := [line.split()[1] for line in lines if line.startswith("Inst ")]:
        subprocess.run(["apt-get", "download", *names], cwd=into, check=True, stdout=sys.stderr)
    for package in into.glob("*.deb"):
        subprocess.run(["dpkg-deb", "--extract", package, into], check=True)
    for program in into.glob("usr/sbin/*-wlm"):  # What update-alternatives would do.
        program.with_name(program.name.removesuffix("-wlm")).symlink_to(program.name)


class Slurm:
    """A running controller with one node."""

    def __init__(self, top: Path, pid: int) -> None:
        self._top = top
        self._enter = ["nsenter", f"--target={pid}", "--mount", "--net", "--uts", f"--wd={top}"]

    def run(self, *words: str) -> str:
        environ = {**os.environ, "SLURM_CONF": str(self._top / "slurm.conf")}
        command = [*self._enter, *words]
        return subprocess.check_output(command, env=environ, text=True, timeout=TIMEOUT_S).strip()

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
    with tempfile.TemporaryDirectory(prefix="hostd-slurm-", dir="/var/tmp") as name:
        top = Path(name)
        (top / "job.sh").write_text(SCRIPT)
        (top / "slurm.conf").write_text(CONFIGURATION.format(top=top, cores=AT_ONCE))
        start = START.format(top=top, packages=kept("slurm", PACKAGES, unpack))
        spaces = ["--mount", "--net", "--uts", "--pid", "--fork", "--kill-child"]
        with (top / "log").open("wb") as log:
            process = subprocess.Popen(
                ["unshare", *spaces, "sh", "-c", start],
                cwd=top, env={**os.environ, "SLURM_CONF": str(top / "slurm.conf")},
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip
        try:
            until(
                "it starts", lambda: (top / "started").exists() or process.poll() is not None, 0.1
            )
            made = Slurm(top, process.pid)
            until("its node is up", lambda: made.run("sinfo", "-h", "-o", "%t") == "idle", 0.2)
            yield made
        except subprocess.CalledProcessError as error:
            raise RuntimeError((top / "log").read_text(errors="replace")[-2_000:]) from error
        finally:
            process.kill()
            process.wait()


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
    report("slurm", {**figures, "bars": {"to_running": "<= 0.3", "array": "<= 0.35"}})


if __name__ == "__main__":
    main()
