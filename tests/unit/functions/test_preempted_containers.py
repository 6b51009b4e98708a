"""The containers of functions give borrowed GPUs back by the rules for jobs."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from hostd.functions.calls import LOSSES_MAX
from hostd.ids import CallId, FunctionId, new_id
from hostd.model import GPU
from hostd.model.allocations import StartRange
from hostd.scheduler.forecast import Future
from hostd.scheduler.plan import Start
from hostd.scheduler.request import AllocationRequest, Demand
from hostd.scheduler.resources import Resources
from tests.fakes.cluster_of_one import ClusterOfOne
from tests.fakes.fake_launcher import FakeContainer

MINUTE, HOUR, DAY = 60, 3_600, 86_400


class Lab(ClusterOfOne):
    """One host with GPUs, on which Ada runs functions and Bo submits jobs."""

    def __init__(self, gpus: int = 2, *, preempts_functions: bool = True) -> None:
        devices = tuple(GPU(id=f"GPU-{n}", model="A100", minor=n) for n in range(gpus))
        super().__init__(capacity=Resources(cpu=64, memory_mib=64_000, gpus=devices))
        rules = replace(self.allocator.rules, preempts_functions=preempts_functions)
        self.allocator.set_rules(rules)
        self.jobs: list[str] = []
        """Those that have started."""

    def sweep(self, inputs: int, owner: str = "ada", **fields: Any) -> CallId:
        function = self.function(**{"gpu": ["ANY:1"], "timeout_s": DAY, **fields})
        return self.call_as(owner, function, inputs)

    def call_as(self, owner: str, function: FunctionId, inputs: int) -> CallId:
        call = CallId(new_id("fc"))
        self.scheduler.open_call(call, function, "map", self.sink, owner=owner)
        self.scheduler.add_inputs(call, [b"%d" % n for n in range(inputs)], last=True)
        self.start_containers()
        return call

    def start_containers(self) -> None:
        for _ in range(4):
            for container in self.launcher.live:
                if not container.is_ready:
                    container.ready()
            self.advance(0.5)

    def submit(self, name: str = "bo", **fields: Any) -> None:
        def start(granted: Start) -> None:
            self.allocator.take(name, granted.request, granted.placements[0])
            self.jobs.append(name)

        request = AllocationRequest(
            id=name,
            kind="job",
            owner=name.partition("-")[0],
            name=name,
            submitted_at_us=self.clock.wall_us(),
            demand=Demand(gpu=("ANY:1",)),
            is_preemptible=True,
            **fields,
        )
        self.allocator.submit(request, start)
        self.wait(0)

    def wait(self, seconds: float) -> None:
        self.clock.advance(round(seconds * 1e6))  # In one step: a backlog is looked at very often.
        self.allocator.tick()
        self.advance(0.3)

    @property
    def stopped(self) -> list[FakeContainer]:
        return [each for each in self.launcher.live if each.is_told_to_end]

    def let_end(self) -> None:
        for container in self.stopped:
            container.exit(None, "stopped on request")
        self.wait(0)

    def forecast(self, name: str = "bo") -> StartRange:
        return Future(self.allocator.snapshot()).run(lambda: True)[name].range

    def seconds_until(self, at_us: int | None) -> float:
        assert at_us is not None
        return (at_us - self.clock.wall_us()) / 1e6


async def test_a_sweep_gives_back_a_gpu_and_its_input_runs_again_without_a_retry() -> None:
    lab = Lab()
    call = lab.sweep(2)
    lab.submit()
    lab.wait(9 * MINUTE)
    assert lab.stopped == []
    lab.wait(MINUTE)
    (victim,) = lab.stopped
    payload = victim.payload
    lab.let_end()
    assert lab.jobs == ["bo"]
    assert "preempted for bo's job" in lab.scheduler.container(victim.id).reason
    (survivor,) = lab.launcher.live
    survivor.answer()
    assert survivor.payload == payload
    survivor.answer()
    assert sorted(lab.sink.results(call)) == [(0, "ok"), (1, "ok")]


async def test_an_input_may_be_preempted_any_number_of_times() -> None:
    lab = Lab()
    call = lab.sweep(2)
    for number in range(LOSSES_MAX + 2):
        lab.wait(11 * MINUTE)
        lab.submit(f"bo-{number}")
        lab.let_end()
        lab.allocator.release(f"bo-{number}")
        lab.start_containers()
    assert len(lab.jobs) == LOSSES_MAX + 2
    assert lab.sink.results(call) == []


async def test_an_exception_that_the_stop_causes_does_not_fail_the_input() -> None:
    lab = Lab()
    call = lab.sweep(2)
    lab.wait(11 * MINUTE)
    lab.submit()
    lab.stopped[0].raise_error("RuntimeError", "the worker was terminated")
    lab.let_end()
    for _ in range(2):
        lab.launcher.live[0].answer()
    assert sorted(lab.sink.results(call)) == [(0, "ok"), (1, "ok")]


@pytest.mark.parametrize("fields", [{}, {"single_use": True}, {"inputs_max": 2}])
async def test_the_owner_keeps_her_share(fields: dict[str, Any]) -> None:
    lab = Lab(4)
    lab.sweep(20, **fields)
    lab.wait(11 * MINUTE)
    for number in range(4):
        lab.submit(f"bo-{number}")
    lab.wait(MINUTE)
    assert len(lab.stopped) == 2
    lab.let_end()
    lab.wait(11 * MINUTE)
    assert (len(lab.jobs), lab.stopped) == (2, [])


async def test_min_containers_are_given_back_at_any_age_and_return_later() -> None:
    lab = Lab()
    lab.sweep(0, min_containers=2)
    lab.wait(3 * DAY)
    lab.submit()
    assert len(lab.stopped) == 1
    lab.let_end()
    assert (lab.jobs, len(lab.launcher.live)) == (["bo"], 1)
    lab.allocator.release("bo")
    lab.wait(1)
    assert len(lab.launcher.live) == 2


async def test_long_inputs_are_spared_up_to_two_thirds_but_not_from_urgent_work() -> None:
    lab = Lab(6)
    lab.sweep(6)
    lab.wait(3 * HOUR)
    for number in range(3):
        lab.submit(f"bo-{number}")
    lab.let_end()
    lab.wait(MINUTE)
    assert (len(lab.jobs), lab.stopped) == (2, [])
    lab.submit("cy", work_class="urgent")
    lab.let_end()
    assert lab.jobs[-1] == "cy"


async def test_an_owners_only_container_stays() -> None:
    lab = Lab(1)
    lab.sweep(1)
    lab.submit()
    lab.wait(HOUR)
    assert lab.stopped == []


@pytest.mark.parametrize(("is_on", "fields"), [(False, {}), (True, {"nonpreemptible": True})])
async def test_without_the_rule_a_container_finishes_its_input(is_on: bool, fields: Any) -> None:
    lab = Lab(preempts_functions=is_on)
    lab.sweep(4, **fields)
    lab.submit(work_class="urgent")
    lab.wait(HOUR)
    assert lab.stopped == []
    for container in lab.launcher.live:
        container.answer()
    lab.let_end()
    assert lab.jobs == ["bo"]


async def test_a_short_input_is_waited_for() -> None:
    lab = Lab()
    lab.sweep(500)
    for _ in range(70):
        lab.wait(10)
        for container in lab.launcher.live:
            container.answer(run_us=10_000_000)
    lab.submit()
    assert lab.stopped == []
    for container in lab.launcher.live:
        container.answer()
    lab.let_end()
    assert lab.jobs == ["bo"]


async def test_a_generator_finishes_first_and_no_other_container_ends_in_its_place() -> None:
    lab = Lab(4)
    function = lab.function(gpu=["ANY:1"], timeout_s=DAY, is_generator=True, min_containers=4)
    lab.start_containers()
    for _ in range(4):
        lab.call(function, b"x", kind="gen")
    lab.wait(11 * MINUTE)
    lab.submit()
    lab.wait(HOUR)
    (ending,) = [each for each in lab.launcher.live if lab.state(each) == "stopping"]
    assert lab.stopped == []
    assert lab.seconds_until(lab.forecast().latest_us) > 22 * HOUR
    ending.answer("end")
    lab.let_end()
    assert lab.jobs == ["bo"]


async def test_two_sweeps_of_functions_come_to_equal_shares() -> None:
    lab = Lab(4)
    lab.sweep(20)
    lab.wait(11 * MINUTE)
    lab.sweep(20, owner="bo")
    for _ in range(4):
        lab.wait(6 * MINUTE)
        lab.let_end()
        lab.start_containers()
    assert lab.allocator.ledger.gpus_held == {"ada": 2, "bo": 2}
    lab.wait(HOUR)
    assert lab.stopped == []


async def test_the_forecast_names_the_time_of_the_preemption() -> None:
    lab = Lab()
    lab.sweep(2)
    lab.submit()
    assert 10 * MINUTE < lab.seconds_until(lab.forecast().latest_us) < 12 * MINUTE


@pytest.mark.parametrize("has_short_past", [False, True])
async def test_a_forecast_allows_for_the_timeout_of_a_draining_input(has_short_past: bool) -> None:
    lab = Lab(preempts_functions=False)
    lab.sweep(4)
    if has_short_past:
        lab.launcher.live[0].answer(run_us=50_000)
    lab.wait(MINUTE)
    lab.submit()
    told = lab.forecast()
    assert lab.seconds_until(told.earliest_us) == 0
    assert 23 * HOUR < lab.seconds_until(told.latest_us) < 25 * HOUR


async def test_a_forecast_goes_by_the_usual_time_of_inputs() -> None:
    lab = Lab(preempts_functions=False)
    lab.sweep(8)
    lab.wait(HOUR)
    for container in lab.launcher.live:
        container.answer(run_us=HOUR * 1_000_000)
    lab.submit()
    assert HOUR < lab.seconds_until(lab.forecast().latest_us) < 3 * HOUR


async def test_no_start_is_promised_behind_min_containers_that_stay() -> None:
    lab = Lab(preempts_functions=False)
    lab.sweep(0, min_containers=2)
    lab.submit(work_class="urgent")
    assert lab.forecast().latest_us is None


async def test_the_input_of_a_draining_container_still_times_out() -> None:
    lab = Lab(preempts_functions=False)
    call = lab.sweep(2, timeout_s=100.0)
    lab.submit()
    lab.wait(101)
    assert sorted(lab.sink.results(call)) == [(0, "failed"), (1, "failed")]
