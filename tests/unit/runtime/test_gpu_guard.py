"""What a host makes of its driver's answers: outages, limits of shared GPUs, unused ones."""

from __future__ import annotations

import os
from collections import deque
from types import SimpleNamespace
from typing import Any

import msgspec
import psutil
import pytest

from hostd.errors import ConflictError, OutOfMemoryError, ResourceExhaustedError
from hostd.model import GPU, GPUUse
from hostd.model.allocations import HeldAllocation
from hostd.model.hosts import GPUOutage
from hostd.runtime.allocation import Allocations
from hostd.runtime.gpu import by_hand, gpu_guard, gpus
from hostd.runtime.gpu.by_hand import HandUses
from hostd.runtime.gpu.gpu_guard import GPUGuard, Order
from hostd.runtime.gpu.nvidia_driver import REBOOT
from hostd.runtime.gpu.nvml import Reading

UNUSED: Any = None
MIB = 2**20


class Machine:
    """A real table and guard; the driver, time and the containers are made up."""

    def __init__(self, file) -> None:
        self.file, self.now_s = file, 1_000.0
        self.readings, self.xids, self.asking_since_s = {}, deque(), None
        self.is_paused, self.notes = False, []
        self.restart()

    def monotonic(self) -> float:
        return self.now_s

    def monotonic_us(self) -> int:
        return round(self.now_s * 1e6)

    wall_us = monotonic_us

    def restart(self, ignored=()) -> None:
        runtime = SimpleNamespace(spare_bytes=lambda: 10_000 * MIB, limit_bytes=lambda: 900 * MIB)
        self.table = Allocations(fs=UNUSED, runtime=runtime)
        self.table.gpus.devices[:] = [GPU(id="a", model="L4", minor=0)]
        self.guard = GPUGuard(self.table, self, HandUses(self, 0, UNUSED), self.file, ignored)
        self.guard.look()

    def hold(self, key, *pids, mib=0, kind="job"):
        made = self.table.hold(HeldAllocation(id=key, kind=kind, gpus=("a",), gpu_memory_mib=mib))
        cgroup = SimpleNamespace(members=lambda: pids)
        made.container = SimpleNamespace(is_running=True, cgroup=cgroup, note=self.notes.append)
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
    monkeypatch.setattr(gpus, "time", made)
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


def test_unified_memory_counts_towards_the_memory_limit(machine):
    container = machine.hold("job", 1).container
    container.spec = SimpleNamespace(memory_limit_bytes=1_000 * MIB)
    container.cgroup.held_bytes = lambda: 300 * MIB
    machine.answer({1: 900})
    assert machine.ends == {}, "a GPU with memory of its own"
    machine.answer({1: 700}, is_unified=True)
    assert machine.ends == {}
    machine.answer({1: 701}, is_unified=True)
    assert "took 1001 MiB of memory, 701 MiB of them through a GPU" in machine.ends["job"].text


def test_gpu_memory_on_a_unified_gpu_comes_on_top_of_the_memory_limit(machine):
    container = machine.hold("job", 1, mib=800).container
    container.spec = SimpleNamespace(memory_limit_bytes=400 * MIB)
    container.cgroup.held_bytes = lambda: 300 * MIB
    machine.answer({1: 800}, is_unified=True)
    assert machine.ends == {}
    machine.answer({1: 801}, is_unified=True)
    assert "had asked for 800 MiB" in machine.ends["job"].text


def test_a_unified_gpu_offers_what_all_containers_may_take(machine):
    machine.answer(is_unified=True)
    assert [(e.is_unified, e.memory_mib) for e in machine.table.gpus.offered] == [(True, 900)]


def test_unified_memory_counts_towards_what_all_containers_may_take_together(machine):
    for key, pid, asked_mib in (("modest", 1, 7_000), ("greedy", 2, 0)):
        made = machine.hold(key, pid, mib=1)
        made.held = msgspec.structs.replace(made.held, memory_mib=asked_mib, gpu_memory_mib=0)
        made.container.spec = SimpleNamespace(memory_limit_bytes=0)
        made.container.cgroup.held_bytes = lambda: 0
    machine.answer({1: 6_000, 2: 4_000}, is_unified=True)
    assert machine.ends == {}
    machine.answer({1: 6_000, 2: 4_001}, is_unified=True)
    ((key, error),) = machine.ends.items()
    assert (key, type(error)) == ("greedy", OutOfMemoryError)


@pytest.mark.parametrize(("listed", "offered"), [("Unknown", "NVIDIA GB10"), ("L4", "L4")])
def test_a_gpu_that_the_kernel_module_cannot_name_has_nvmls_name(machine, listed, offered):
    machine.table.gpus.devices[:] = [GPU(id="a", model=listed, minor=0)]
    machine.answer(name="NVIDIA GB10")
    assert [each.model for each in machine.table.gpus.offered] == [offered]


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
    assert "used by hand" in machine.answer({pid: 100})
    held = machine.hold("late").held
    with pytest.raises(ResourceExhaustedError, match="it is used by hand"):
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


# The column "Immediate Action" of NVIDIA's Xid catalog.
RESTART_APP = [8, 11, 13, 25, 31, 32, 39, 40, 41, 60, 68, 69, 70, 71, 72, 75, 76, 77, 80, 82, 83, 84, 85, 86, 88, 89, 94, *range(96, 106), *range(126, 136), 139]  # fmt: skip
IGNORE = [14, 37, 38, 43, 44, 63, 66, 67, 92, 93, 106, 107, 108, 121, 137, 141, 152, 153, 157, 160, 161]  # fmt: skip
RESET_OR_WORSE = [46, 48, 54, 62, 64, 74, 79, 95, 109, 110, 119, 120, 136, 140, 143, 151, 155, 156, 158]  # fmt: skip


def test_xids_that_need_no_reset_leave_the_gpu_in_use_and_are_explained_once(machine):
    machine.hold("job")
    for _ in range(2):
        machine.xids.extend(("a", xid) for xid in (*RESTART_APP, *IGNORE, 45))
        assert machine.answer() == ""
    assert [int(each.split()[4]) for each in machine.notes] == RESTART_APP


async def test_xids_that_need_a_reset_and_unknown_ones_are_failures(machine):
    for xid in (*RESET_OR_WORSE, 999):
        machine.xids.append(("a", xid))
        assert machine.answer(has_recovery_action=True).startswith(f"Xid {xid}: ")
        await machine.guard.obey(Order("resume", "a"))


@pytest.mark.parametrize("xid", [145, 154])
def test_some_xids_are_left_to_the_recovery_action_of_a_driver_that_has_one(machine, xid):
    machine.xids.append(("a", xid))
    assert machine.answer(has_recovery_action=True) == ""
    machine.xids.append(("a", xid))
    assert machine.answer().startswith(f"Xid {xid}")


def test_a_failure_names_who_has_the_gpu_or_has_just_died_on_it(machine):
    machine.hold("long gone")
    machine.table.release("long gone")
    machine.answer(after_s=60)
    machine.hold("crashed"), machine.hold("runs")
    machine.table.release("crashed")
    machine.xids.append(("a", 109))
    machine.answer()
    machine.restart()
    suspects = machine.table.gpus.outages["a"].suspects
    assert [each.container_id for each in suspects] == ["runs", "crashed"]


@pytest.mark.parametrize(
    ("facts", "stays_out"),
    [
        ({}, False),
        ({"ecc_errors": 1}, True),
        ({"failure": "it needs a reset"}, True),
        ({"trouble": "the driver cannot open it"}, True),
    ],
)
async def test_a_doubted_failure_lasts_only_if_the_next_reading_confirms_it(
    machine, facts, stays_out
):
    machine.hold("job")
    machine.xids.append(("a", 119))
    machine.answer()
    await machine.guard.obey(Order("doubt", "a"))
    outage = machine.table.gpus.outages["a"]
    assert (outage.is_doubted, outage.suspects) == (True, ()), "no reading is newer than the Xid"
    machine.answer(**facts)
    assert machine.answer().startswith("Xid 119") == stays_out


def test_a_desktops_programs_may_hold_a_compute_context_but_a_simulator_may_not(
    machine, monkeypatch
):
    monkeypatch.setattr(by_hand, "find_process", lambda pid: by_hand.Process(pid, pid, "sim"))
    both = {"drawing": frozenset({1, 2})}
    assert machine.answer({1: 300, 2: 2_048}, busy={1: 40}, **both) == ""
    assert "uid 2" in machine.answer({1: 300, 2: 2_049}, **both)
    assert "uid 3" in machine.answer({1: 300, 3: 300}, **both)


def test_a_gpu_is_not_given_out_before_the_driver_was_asked_about_it(machine):
    assert (machine.outage, machine.answer()) == ("the driver has not answered yet", "")


def test_the_old_module_is_let_go_when_its_last_container_has_ended(machine):
    machine.hold("job")
    machine.table.gpus.driver_outage = GPUOutage(reason="upgraded", fix=REBOOT)
    assert (machine.answer(), machine.is_paused, machine.ends) == ("upgraded", False, {})
    machine.table.release("job")
    assert (machine.answer(), machine.is_paused) == ("upgraded", True)
    machine.table.gpus.driver_outage = None
    assert (machine.answer(), machine.is_paused) == ("", False)


def test_distances_are_offered_by_the_number_of_the_other_gpu(machine):
    machine.table.gpus.devices.append(GPU(id="b", model="L4", minor=2))
    machine.answer(distances={"b": 11})
    assert machine.table.gpus.offered[0].distances == (0, 0, 11)


def test_a_process_that_cannot_be_found_is_a_stranger_only_if_it_stays(machine):
    beyond_pid_max = 2**22 + 1
    assert machine.answer({beyond_pid_max: 100}) == ""
    assert "outside hostd" in machine.answer({beyond_pid_max: 100})
