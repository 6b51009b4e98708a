"""Durable inputs of a deployed app wait through failed starts. All others get the error at once."""

from __future__ import annotations

from dataclasses import replace

from hostd.errors import EnterError
from hostd.functions.failed_starts import DURABLE_WAIT_US
from hostd.ids import AppId, CallId, FunctionId, new_id
from tests.fakes.cluster_of_one import ClusterOfOne

ERROR = EnterError("503 from the hub")


def deploy(one: ClusterOfOne, function: FunctionId | None = None) -> FunctionId:
    function = function or one.function(max_containers=1)
    deployed = replace(one.scheduler.definition(function), is_deployed=True)
    one.scheduler.replace_app(AppId(one.app_id), [deployed], recreate=False, reason="a version")
    return function


def spawn(one: ClusterOfOne, function: FunctionId, age_us: int = 0) -> CallId:
    call = CallId(new_id("fc"))
    stored_at_us = one.clock.wall_us() - age_us
    one.scheduler.open_call(call, function, "unary", one.sink, stored_at_us=stored_at_us)
    one.scheduler.add_inputs(call, [b"spawned"], last=True)
    return call


async def test_a_spawned_input_runs_in_the_next_container_that_starts(one: ClusterOfOne) -> None:
    function = deploy(one)
    spawned, remote = spawn(one, function), one.call(function, b"remote")
    one.launcher.last.exit(ERROR)
    assert one.sink.results(remote) == [(0, "failed")]
    later_spawned, later_remote = spawn(one, function), one.call(function, b"remote")
    assert one.sink.results(later_remote) == [(0, "failed")]
    one.advance(1)
    one.launcher.last.ready()
    one.launcher.last.answer()
    one.launcher.last.answer()
    assert one.sink.results(spawned) == one.sink.results(later_spawned) == [(0, "ok")]


async def test_it_runs_in_the_next_version(one: ClusterOfOne) -> None:
    function = deploy(one)
    call = spawn(one, function)
    one.launcher.last.exit(ERROR)
    deploy(one, function)
    one.launcher.last.ready()
    one.launcher.last.answer()
    assert one.sink.results(call) == [(0, "ok")]


async def test_a_spawned_input_of_an_app_that_is_not_deployed_fails(one: ClusterOfOne) -> None:
    call = spawn(one, one.function())
    one.launcher.last.exit(ERROR)
    assert one.sink.results(call) == [(0, "failed")]


async def test_a_durable_call_whose_caller_waits_gets_the_error(one: ClusterOfOne) -> None:
    function = deploy(one)
    before = spawn(one, function)
    one.scheduler.mark_awaited(before)
    one.launcher.last.exit(ERROR)
    after = spawn(one, function)
    one.scheduler.mark_awaited(after)
    assert one.sink.results(before) == one.sink.results(after) == [(0, "failed")]


async def test_the_wait_counts_from_the_first_failed_start_and_ends(one: ClusterOfOne) -> None:
    function = deploy(one)
    call = spawn(one, function, age_us=2 * DURABLE_WAIT_US)
    one.launcher.on_launch = lambda each: one.timers.call_later(0.1, lambda: each.exit(ERROR))
    one.launcher.last.exit(ERROR)
    one.advance(DURABLE_WAIT_US / 1e6 - 60)
    younger = spawn(one, function)
    assert call not in one.sink.ends
    one.advance(120)
    assert one.sink.results(call) == [(0, "failed")]
    assert younger not in one.sink.ends


async def test_explain_and_the_crash_loop_say_why_it_waits(one: ClusterOfOne) -> None:
    call = spawn(one, deploy(one))
    one.launcher.last.exit(ERROR)
    during_pause = (await one.scheduler.explain(call)).sentence
    one.advance(1)
    during_start = (await one.scheduler.explain(call)).sentence
    for sentence in (during_pause, during_start):
        assert "503 from the hub" in sentence
        assert "it waits another" in sentence
    one.launcher.last.exit(ERROR)
    (problem,) = one.scheduler.crash_loops()
    assert problem.text.endswith("503 from the hub; its spawned inputs wait for up to 1d")
