"""A private, real Slurm with one node: Debian's packages, unpacked and not installed.

It runs in namespaces of its own, with only a loopback, and ends with its context.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from tests.kept import kept

PACKAGES = ("slurmctld", "slurmd", "slurm-client", "munge")
ACCOUNTING_PACKAGES = ("slurmdbd", "mariadb-server-core")
TIMEOUT_S = 1_800.0
CONFIGURATION = """
ClusterName=hostd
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
NodeName={node} NodeAddr=127.0.0.1 CPUs={cores} RealMemory=4000
PartitionName=all Nodes={node} Default=YES
"""
WITH_ACCOUNTING = """
AccountingStorageType=accounting_storage/slurmdbd
AccountingStoragePass={top}/munge.sock
AccountingStoreFlags=job_comment
"""
ACCOUNTING = """
AuthInfo=socket={top}/munge.sock
DbdHost=localhost
SlurmUser=root
PidFile={top}/slurmdbd.pid
StorageType=accounting_storage/mysql
StorageHost=127.0.0.1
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
if [ -f slurmdbd.conf ]; then
    chmod 600 slurmdbd.conf
    mkdir db
    mariadbd --no-defaults --user=root --datadir={top}/db --socket={top}/db.sock \\
        --skip-grant-tables --innodb-log-file-size=8M --innodb-flush-log-at-trx-commit=0 &
    until [ -S db.sock ]; do sleep 0.1; done
    slurmdbd -D &
    until sacctmgr -i add cluster hostd; do sleep 0.2; done
fi
slurmctld -D &
slurmd -D -N {node} &
touch started
wait
"""


def until(what: str, is_done: Callable[[], object], pause_s: float) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not is_done():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(pause_s)


def unpack(packages: tuple[str, ...], into: Path) -> None:
    """The files of those packages, and of what they need, that this machine lacks."""
    plan = ["apt-get", "--simulate", "install", "--no-install-recommends", *packages]
    lines = subprocess.check_output(plan, text=True).splitlines()
    if names := [line.split()[1] for line in lines if line.startswith("Inst ")]:
        subprocess.run(["apt-get", "download", *names], cwd=into, check=True, stdout=sys.stderr)
    for package in into.glob("*.deb"):
        subprocess.run(["dpkg-deb", "--extract", package, into], check=True)
        package.unlink()
    for program in into.glob("usr/sbin/*-wlm"):  # What update-alternatives would do.
        program.with_name(program.name.removesuffix("-wlm")).symlink_to(program.name)


class RealSlurm:
    """A running controller with one node."""

    def __init__(self, top: Path, pid: int) -> None:
        self.top = top
        self.enter = ["nsenter", f"--target={pid}", "--mount", "--net", "--uts", f"--wd={top}"]
        self.enter += ["env", f"SLURM_CONF={top}/slurm.conf"]
        """What comes before a command that is to reach it."""

    def run(self, *words: str) -> str:
        return subprocess.check_output([*self.enter, *words], text=True, timeout=TIMEOUT_S).strip()


@contextmanager
def real_slurm(
    *, cores: int, node: str = "localhost", has_accounting: bool = False
) -> Iterator[RealSlurm]:
    """``has_accounting``: with the database that sacct reads."""
    packages = (*PACKAGES, *(ACCOUNTING_PACKAGES if has_accounting else ()))
    with tempfile.TemporaryDirectory(prefix="hostd-slurm-", dir="/var/tmp") as name:
        top = Path(name)
        text = CONFIGURATION + (WITH_ACCOUNTING if has_accounting else "")
        (top / "slurm.conf").write_text(text.format(top=top, cores=cores, node=node))
        if has_accounting:
            (top / "slurmdbd.conf").write_text(ACCOUNTING.format(top=top))
        kind = "slurm-accounting" if has_accounting else "slurm"
        files = kept(kind, packages, partial(unpack, packages))
        start = START.format(top=top, packages=files, node=node)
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
            made = RealSlurm(top, process.pid)
            until("its node is up", lambda: made.run("sinfo", "-h", "-o", "%t") == "idle", 0.2)
            yield made
        except subprocess.CalledProcessError as error:
            raise RuntimeError((top / "log").read_text(errors="replace")[-2_000:]) from error
        finally:
            process.kill()
            process.wait()
