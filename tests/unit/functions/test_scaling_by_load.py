"""The autoscaler adds containers only where they can help."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from hostd.ids import HostId
from hostd.model import GPU
from hostd.runtime.pressure import Pressure
from hostd.scheduler.resources import Resources
from tests.fakes.cluster_of_one import ClusterOfOne
from tests.fakes.fake_launcher import FakeContainer

CORES = 8
MIB = 2**20
HOST = HostId("ho-1")


class Lab(ClusterOfOne):
    """One host whose containers want so many cores, and share those that there are."""

    def __init__(self, wanted: float = 0.0, *, held_mib: int = 0, tells_waits: bool = True) -> None:
        gpus = tuple(GPU(id=f"GPU-{n}", model="A100", minor=n) for n in range(4))
        super().__init__(capacity=Resources(cpu=CORES, memory_mib=10_000, gpus=gpus))
        self.wanted, self.held_mib, self.tells_waits = wanted, held_mib, tells_waits
        self.others_cores = 0.0
        self.readings: dict[str, Pressure] = {}
        self.report()

    @property
    def count(self) -> int:
        return len(self.launcher.live)

    def report(self) -> None:
        ready = sum(each.is_ready for each in self.launcher.live)
        host = replace(
            self.allocator.ledger.accounts[HOST].host,
            cpu_used=min(ready * self.wanted + self.others_cores, CORES),
            memory_free_mib=10_000 - ready * self.held_mib,
        )
        self.allocator.set_host(host)

    def run(self, seconds: int) -> None:
        """Let containers start within a tenth of a second. The host reports every other second."""
        for step in range(1, 10 * seconds + 1):
            demand = self.count * self.wanted + self.others_cores
            used = self.wanted * min(1, CORES / max(demand, 1))
            for container in self.launcher.live:
                self._work(container, used)
            self.advance(0.1)
            if step % 20 == 0:
                self.report()

    def _work(self, container: FakeContainer, used: float) -> None:
        before = self.readings.get(container.id, Pressure(0))
        runnable = self.wanted * self.tells_waits
        self.readings[container.id] = Pressure(
            before.cpu_s + used / 10, runnable, self.held_mib * MIB
        )
        if not container.is_ready:
            container.pressure = partial(self.readings.get, container.id)  # type: ignore[method-assign]
            container.ready()

    def map(self, inputs: int = 100, **fields: Any) -> Any:
        return self.call(self.function(**fields), *[b"x"] * inputs)


@pytest.mark.parametrize("tells_waits", [True, False])
@pytest.mark.parametrize("fields", [{}, {"cpu": 0.125}])
async def test_a_computing_map_gets_about_a_container_for_each_core(
    tells_waits: bool, fields: dict[str, Any]
) -> None:
    lab = Lab(1.0, tells_waits=tells_waits)
    call = lab.map(**fields)
    lab.run(10)
    assert CORES <= lab.count <= CORES + 2
    assert "no host has free cores" in (await lab.scheduler.explain(call)).sentence


@pytest.mark.parametrize("others_cores", [0, 100])
async def test_a_map_that_mostly_waits_fans_out_also_on_a_busy_host(others_cores: int) -> None:
    lab = Lab(0.02)
    lab.others_cores = others_cores
    lab.report()
    lab.map()
    lab.run(2)
    assert lab.count == 100


async def test_a_computing_map_grows_when_other_programs_leave_the_cores() -> None:
    lab = Lab(0.6)
    lab.others_cores = 100
    lab.report()
    lab.map()
    lab.run(5)
    assert lab.count == CORES
    lab.others_cores = 0
    lab.run(5)
    assert 13 <= lab.count <= 15


async def test_containers_are_added_only_while_their_memory_is_free() -> None:
    lab = Lab(held_mib=900)
    call = lab.map()
    lab.run(10)
    assert lab.count == 10
    assert "no host has free memory" in (await lab.scheduler.explain(call)).sentence


async def test_an_exhausted_host_starts_first_containers_minimums_and_nested_calls() -> None:
    lab = Lab(1.0, held_mib=900)
    lab.map()
    lab.run(5)
    parent, before = lab.launcher.live[0], lab.count
    lab.map(1)
    lab.map(0, min_containers=3)
    lab.run(1)
    assert lab.count == before + 4
    lab.call(lab.function(), *[b"x"] * 5, by=parent)
    lab.run(1)
    assert lab.count == before + 9


async def test_short_inputs_behind_a_slow_start_take_one_gpu() -> None:
    lab = Lab()
    call = lab.map(10, gpu=["ANY:1"])
    lab.advance(20)
    (container,) = lab.launcher.live
    container.ready()
    for _ in range(10):
        lab.advance(0.05)
        container.answer(run_us=50_000)
    assert (lab.count, len(lab.sink.results(call))) == (1, 10)


async def test_long_inputs_behind_a_slow_start_get_all_gpus() -> None:
    lab = Lab()
    lab.map(10, gpu=["ANY:1"])
    lab.advance(20)
    lab.launcher.last.ready()
    lab.advance(7)
    assert lab.count == 4
