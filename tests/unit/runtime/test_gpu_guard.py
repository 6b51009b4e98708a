"""What a host makes of its driver's answers: outages, limits of shared GPUs, unused ones."""

from __future__ import annotations

import os
import threading
from collections import deque
from types import SimpleNamespace
from typing import Any

import psutil
import pytest

from hostd.errors import ConflictError, OutOfMemoryError, ResourceExhaustedError
from hostd.model import GPU, GPUUse
from hostd.model.allocations import HeldAllocation
from hostd.runtime import gpu_guard
from hostd.runtime.allocation import Allocations
from hostd.runtime.gpu_guard import GPUGuard, Order
from hostd.runtime.nvml import Reading

UNUSED: Any = None
MIB = 2**20


class Machine:
    """A real table and guard; the driver, time and the containers are made up."""

    def __init__(self, file) -> None:
        self.file, self.now_s = file, 1_000.0
        self.readings, self.xids, self.asking_since_s = {}, deque(), None
        self.has_tried = threading.Event()
        self.has_tried.set()
        self.restart()

    def monotonic(self) -> float:
        return self.now_s

    def restart(self, ignored=()) -> None:
        self.table = Allocations(fs=UNUSED, runtime=UNUSED)
        self.table.gpus.devices[:] = [GPU(id="a", model="L4", minor=0)]
        self.guard = GPUGuard(self.table, self, self.file, ignored)
        self.guard.look()

    def hold(self, key, *pids, mib=0, kind="job"):
        made = self.table.hold(HeldAllocation(id=key, kind=kind, gpus=("a",), gpu_memory_mib=mib))
        cgroup = SimpleNamespace(members=lambda: pids)
        made.container = SimpleNamespace(is_running=True, cgroup=cgroup)
        return made

    def answer(self, mib=None, *, after_s=2, busy_pct=0, **more) -> str:
        """Why the GPU is out of use then."""
        use = GPUUse(busy_pct=busy_pct, memory_bytes=0, memory_used_bytes=0)
        memory = {pid: each * MIB for pid, each in (mib or {}).items()}
        more = {"computing": frozenset(memory), "shareable_mib": 1_000, **more}
        self.readings = {"a": Reading(use=use, memory=memory, **more)}
        self.now_s += after_s
        self.guard.look()
        return self.outage

    @property
    def outage(self) -> str:
        return next((each.reason for each in self.table.gpus.outages.values()), "")

    @property
    def ends(self):
        return {each.id: error for each, error in self.guard._ends.items()}

    @property
    def unused_s(self):
        return {each.container_id: each.unused_s for each in self.guard.holds()}


@pytest.fixture
def machine(tmp_path, monkeypatch):
    made = Machine(tmp_path / "failures.json")
    monkeypatch.setattr(gpu_guard, "time", made)
    return made


def test_only_who_takes_more_than_asked_is_ended(machine):
    machine.hold("modest", 1, 2, mib=400)
    greedy = machine.hold("greedy", 3, 4, mib=250)
    machine.answer({1: 200, 2: 200, 3: 125, 4: 125})
    assert (machine.ends, machine.outage, greedy.gpu_count) == ({}, "", 0.25)
    machine.answer({1: 200, 2: 200, 3: 125, 4: 126})
    ((key, error),) = machine.ends.items()
    assert (key, type(error)) == ("greedy", OutOfMemoryError)
    assert "took 251 MiB of a shared GPU's memory, and had asked for 250 MiB" in error.text


async def test_a_failure_lasts_over_a_restart_until_the_gpu_is_resumed(machine):
    machine.hold("job"), machine.hold("warm", kind="function")
    machine.xids.extend([("a", 13), ("a", 31), ("a", 43)])
    assert machine.answer() == "", "a program's own errors"
    machine.xids.append(("a", 48))
    assert machine.answer(ecc_errors=1).startswith("Xid 48")
    assert [*machine.ends] == ["warm"]
    machine.restart()
    assert machine.outage.startswith("Xid 48")
    await machine.guard.obey(Order("resume", "a"))
    machine.restart()
    assert machine.answer(ecc_errors=1) == machine.answer(ecc_errors=0) == ""
    assert machine.answer(ecc_errors=1) == "ECC: 1 uncorrectable error of its memory"


async def test_a_lost_gpu_is_shown_and_cannot_be_resumed_but_forgotten(machine):
    machine.answer(failure="it has fallen off the bus")
    with pytest.raises(ConflictError, match="stays out of use: it has fallen off"):
        await machine.guard.obey(Order("resume", "a"))
    machine.answer()
    await machine.guard.obey(Order("resume", "a"))
    machine.table.gpus.devices.clear()
    assert machine.answer() == gpu_guard.GONE
    assert [each.id for each in machine.table.gpus.offered] == ["a"]
    await machine.guard.obey(Order("resume", "a"))
    assert (machine.outage, machine.table.gpus.offered) == ("", [])


async def test_a_process_outside_keeps_the_gpu_from_everybody_while_it_computes(machine):
    pid = os.getpid()
    assert f"pid {pid}, of " in machine.answer({pid: 100})
    held = machine.hold("late").held
    with pytest.raises(ResourceExhaustedError, match="out of use: a process outside hostd"):
        await machine.table.wait_gpus(held, 1)
    assert machine.answer({pid: 100}, computing=frozenset()) == "", "a desktop only draws"
    machine.restart(ignored=[psutil.Process().name()])
    assert machine.answer({pid: 100}) == ""


def test_own_processes_are_no_strangers_while_they_are_adopted_or_exit(machine):
    job = machine.hold("job", 1)
    container, job.container = job.container, None
    assert machine.answer({1: 100}) == ""
    job.container = container
    machine.answer({1: 100})
    machine.table.release("job")
    assert machine.answer({1: 100}) == machine.answer() == ""
    assert machine.answer({1: 100}), "its pid has been given to another"


def test_each_sharer_is_unused_by_its_own_load_and_never_on_a_guess(machine):
    machine.hold("works", 1, mib=100), machine.hold("sleeps", 2, mib=100)
    both = {1: 50, 2: 50}
    for _ in range(3):
        machine.answer(both, after_s=10, busy_pct=90, busy={1: 90})
    assert machine.unused_s == {"works": 0, "sleeps": 20}
    machine.answer(both, busy_pct=90)
    assert machine.unused_s == {"works": 0, "sleeps": 0}, "the driver does not say who it is"
    machine.asking_since_s, machine.now_s = machine.now_s, machine.now_s + 3_600
    machine.guard.look()
    assert (machine.unused_s, machine.outage) == ({}, "the driver does not answer")
    machine.asking_since_s = None
    assert machine.answer(both) == ""
    assert machine.unused_s == {"works": 0, "sleeps": 0}


@pytest.mark.parametrize(
    ("older", "mib", "starts"), [(600, 400, True), (600, 401, False), (0, 1, False), (1, 0, False)]
)
async def test_the_host_itself_overbooks_no_gpu(machine, older, mib, starts):
    machine.answer()
    machine.hold("older", mib=older)
    held = machine.hold("new", mib=mib).held
    if not starts:
        with pytest.raises(ResourceExhaustedError, match="still in use"):
            await machine.table.wait_gpus(held, 0)
        machine.table.release("older")
    await machine.table.wait_gpus(held, 0)
