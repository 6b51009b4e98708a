"""The tests' lab at a large size: each host has a disk of its own and eight simulated GPUs."""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
import subprocess
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, islice
from pathlib import Path
from typing import Any

import psutil

from hostd.ids import new_id
from tests.cluster.lab import installed, wait_for
from tests.daemon_process import ROOT, DaemonProcess
from tests.fakes.nvidia_host import build_nvml, with_driver
from tests.releases import unpack_release
from tests.support.small_lab import SmallLab

GPUS = 8
DISK_MIB = 32_768
"""The disks are sparse files."""
DEADLINE_S = 900
LEADER_NICENESS, VOTER_NICENESS = -18, -10
LOOP_MAJOR, LOOP_DEVICES = 7, 1_024
TRAINING = r"""printf "$0" >/proc/$$/comm; mkfifo /tmp/never; exec 3<>/tmp/never; step=0
while :; do
    step=$((step + 1))
    printf '\rEpoch 3: 41%%|####      | %d/900000 [12:01<17:20, loss=0.%d]' $step $RANDOM >&2
    [ $((step % 20)) = 1 ] && printf '%s %2000s\n' $HOSTNAME $step >state.txt
    read -t 0.5 -u 3
done"""
"""This stand-in draws a progress bar and rewrites a file. It starts no process, so it is cheap."""


def side_by_side(work: Callable[[int], object], numbers: Iterable[int], threads: int = 4) -> None:
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(work, numbers))


class LargeLab(SmallLab):
    """Runs this checkout's daemons, or those of a release."""

    def __init__(self, count: int, release: str = "") -> None:
        def install(prefix: Path) -> list[str]:
            source = unpack_release(release, prefix.parent / "release")
            return installed(prefix, version=release, source=source)

        self.numbers = range(1, count + 1)
        disks = dict.fromkeys(self.numbers, DISK_MIB)
        super().__init__(count, disks=disks, install=install if release else None)
        self._machines: dict[int, subprocess.Popen[bytes]] = {}
        self._trainer = f"train-{os.getpid()}"
        build_nvml(self.work)
        for host in self.hosts:
            host.is_forked = True
            if release:
                host.client_source = self.programs.parent / "release"

    def _connect(self) -> None:
        """All namespaces share a table of 1,024 neighbours, in which fixed entries do not count."""
        super()._connect()
        mac = "02:00:00:00:00:{:02x}".format
        known = [f"neigh add {self.address(e)} lladdr {mac(e)} dev eth0" for e in self.numbers]
        for number in self.numbers:
            lines = "\n".join([f"link set eth0 address {mac(number)}", *known])
            command = ["ip", "-n", self._names[number], "-batch", "-"]
            subprocess.run(command, input=lines, text=True, check=True, timeout=60)

    def _make_disk(self, number: int, mib: int) -> None:
        super()._make_disk(number, mib)
        self._boot(number)

    def _boot(self, number: int) -> None:
        """Make the mount namespace with a host's GPUs, which outlasts the host's daemons."""
        files = self.work / f"driver-{number}"
        shutil.rmtree(files, ignore_errors=True)
        driver = with_driver(files, ["NVIDIA H100 80GB HBM3"] * GPUS, first=100 * number)
        command = [*driver, "sh", "-c", "mount --make-rshared /; echo ready; exec cat"]
        machine = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._machines[number] = machine
        assert machine.stdout is not None
        assert machine.stdout.readline(), f"host {number} has got no simulated GPUs"
        for minor in range(LOOP_DEVICES):  # Its /dev is a copy, to which the kernel adds nothing.
            with contextlib.suppress(FileExistsError):
                path = f"/proc/{machine.pid}/root/dev/loop{minor}"
                os.mknod(path, stat.S_IFBLK | 0o600, os.makedev(LOOP_MAJOR, minor))
        enter = ["nsenter", f"--mount=/proc/{machine.pid}/ns/mnt", "env", "-C", str(ROOT)]
        self.host(number).prefix = [*self._inside(number), *enter, f"LD_LIBRARY_PATH={self.work}"]

    def _halt(self) -> None:
        while self._machines:
            self._machines.popitem()[1].communicate(timeout=60)

    def _unmount_disks(self) -> None:
        self._halt()
        super()._unmount_disks()

    def hostd(self, host: DaemonProcess, command: str, *words: str, installed: bool = True) -> str:
        return super().hostd(host, command, *words, installed=installed)

    def join_all(self) -> None:
        _set_niceness(self.hosts[0], LEADER_NICENESS)
        side_by_side(lambda number: self.join(self.host(number)), self.numbers[1:])
        self.wait_whole()

    def wait_whole(self) -> None:
        """Wait until all hosts report to a leader, and as many vote as should."""

        def is_whole() -> bool:
            rows = self.api("GET", "/hosts")["items"]
            votes = [each["vote"] for each in rows if each["is_connected"] and each["usage"]]
            voters = max(each for each in (1, 3, 5) if each <= len(self.hosts))
            return len(votes) == len(self.hosts) and all(votes) and votes.count("voter") >= voters

        wait_for("all hosts are ready", is_whole, deadline_s=DEADLINE_S)
        self._favour_voters()

    def _favour_voters(self) -> None:
        """In a real lab, the leader and the voters do not wait for other hosts' turns on a core."""
        rows = {each["id"]: each for each in self.api("GET", "/hosts")["items"]}
        for number in self.numbers:
            if (row := rows[self.id(number)])["vote"] == "voter":
                _set_niceness(
                    self.host(number), LEADER_NICENESS if row["is_leader"] else VOTER_NICENESS
                )

    def cut_power(self) -> None:
        """Switch all hosts off at once. Their disks forget what was not synced."""
        for host in self.hosts:
            psutil.Process(pid_of(host)).suspend()
        side_by_side(self._kill_machine, self.numbers)
        self._halt()
        side_by_side(self._boot, self.numbers)

    def submit(self, script: str, **fields: Any) -> str:
        """Submit a shell script, and return the job's id."""
        job = {"id": new_id("fc"), "name": "train", "cpu": 0.01, "grace_s": 0, **fields}
        job["image_id"] = self.api("GET", "/images/box")["id"]
        job["command"] = ["sh", "-c", script, self._trainer]
        return str(wait_for("the job is taken", lambda: self.api("POST", "/jobs", job))["id"])

    def start_trainings(self, count: int, *, gpus: int, before: str = ":") -> list[str]:
        """Spread jobs over the hosts, and return their ids once all are past ``before``."""
        script, wanted = f"{before}\n{TRAINING}", [f"H100:{gpus}"] if gpus else []
        running = len(self.trainers())
        hosts = islice(cycle(map(self.id, self.numbers)), count)
        jobs = [self.submit(script, gpu=wanted, hosts=[e], is_resumable=True) for e in hosts]
        self.wait_trainers(running + count)
        return jobs

    def trainers(self) -> set[int]:
        """Return the pids of the trainings that run."""
        return {e.pid for e in psutil.process_iter(["name"]) if e.info["name"] == self._trainer}

    def wait_trainers(self, count: int) -> None:
        def are_running() -> bool:
            time.sleep(1)  # A look at thousands of processes takes the daemons' processor time.
            return len(self.trainers()) == count

        wait_for(f"{count} trainings run", are_running, deadline_s=DEADLINE_S)

    def end_trainings(self) -> None:
        self.api("POST", "/jobs/cancel", {"mine": True})
        wait_for("their end", lambda: not self.api("GET", "/jobs")["total"], deadline_s=DEADLINE_S)


def _set_niceness(host: DaemonProcess, niceness: int) -> None:
    for thread in psutil.Process(pid_of(host)).threads():
        with contextlib.suppress(ProcessLookupError):
            os.setpriority(os.PRIO_PROCESS, thread.id, niceness)


def pid_of(host: DaemonProcess) -> int:
    assert host.process is not None
    return host.process.pid
