"""A new version of a ``@web_server``: the old one answers until the new one is ready."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgspec
import pytest

from hostd.errors import ContainerExitedError, FunctionImportError
from hostd.functions.failures import STEADY_US
from hostd.functions.rollouts import rolling_out
from hostd.ids import AppId, FunctionId
from hostd.model import WebSpec
from tests.fakes.cluster_of_one import ClusterOfOne
from tests.fakes.fake_launcher import FakeContainer

SERVER = WebSpec(kind="server")


def serving(one: ClusterOfOne, **fields: Any) -> tuple[FunctionId, FakeContainer]:
    function = one.function(web=SERVER, **fields)
    return function, one.container(function)


def deploy(one: ClusterOfOne, function: FunctionId, recreate: bool = False, **changes: Any) -> None:
    old = one.scheduler.definition(function)
    new = replace(old, spec=msgspec.structs.replace(old.spec, **changes))
    one.scheduler.replace_app(AppId(one.app_id), [new], recreate=recreate, reason="a new version")
    one.advance(0.1)


def is_answered_by(one: ClusterOfOne, function: FunctionId, container: FakeContainer) -> bool:
    call = one.call(function, b"request", kind="unary")
    container.answer()
    return one.sink.results(call) == [(0, "ok")]


def loops(one: ClusterOfOne) -> list[str]:
    return [each.text for each in one.scheduler.crash_loops()]


@pytest.mark.parametrize("inputs_max", [1, 8])
async def test_the_old_version_answers_until_the_new_one_is_ready(
    one: ClusterOfOne, inputs_max: int
) -> None:
    function, old = serving(one, max_containers=1, inputs_max=inputs_max)
    deploy(one, function)
    new = one.launcher.last
    assert new is not old, "it starts without a request"
    one.advance(30)
    calls = [one.call(function, b"request", kind="unary") for _ in range(3)]
    old.answer()
    old.answer()
    new.ready()
    assert not old.is_told_to_end
    assert is_answered_by(one, function, new)
    old.answer()
    assert old.is_told_to_end
    assert [one.sink.results(each) for each in calls] == [[(0, "ok")]] * 3


async def test_a_version_that_does_not_start_leaves_the_old_one_answering(
    one: ClusterOfOne,
) -> None:
    function, old = serving(one)
    deploy(one, function)
    for _ in range(2):
        one.launcher.last.exit(FunctionImportError("no model"))
        assert is_answered_by(one, function, old)
        one.advance(3)
    assert loops(one) == [
        "2 containers in a row crashed: no model; the previous version still answers"
    ]
    broken = one.launcher.last
    deploy(one, function)
    assert broken.is_told_to_end
    assert is_answered_by(one, function, old)
    one.launcher.last.ready()
    assert (old.is_told_to_end, loops(one)) == (True, [])


async def test_without_room_for_both_the_old_one_finishes_and_makes_way() -> None:
    one = ClusterOfOne(containers_max=1)
    function, old = serving(one, min_containers=1, inputs_max=8)
    running = one.call(function, b"runs", kind="unary")
    deploy(one, function)
    one.advance(3)
    waiting = one.call(function, b"waits", kind="unary")
    assert not old.is_told_to_end
    old.answer()
    assert old.is_told_to_end
    old.exit()
    one.advance(0.1)
    one.launcher.last.ready()
    one.launcher.last.answer()
    assert one.sink.results(running) == one.sink.results(waiting) == [(0, "ok")]


async def test_an_idle_old_version_ends_in_its_time(one: ClusterOfOne) -> None:
    function, old = serving(one, scaledown_window_s=10)
    deploy(one, function)
    one.advance(12)
    assert old.is_told_to_end
    assert rolling_out(one.scheduler.pools_of(AppId(one.app_id))) == []


@pytest.mark.parametrize("change", [{"recreate": True}, {"web": None}])
async def test_recreate_or_another_kind_of_function_ends_it_at_once(
    one: ClusterOfOne, change: dict[str, Any]
) -> None:
    function, old = serving(one)
    deploy(one, function, **change)
    assert old.is_told_to_end


@pytest.mark.parametrize("is_removed", [True, False])
async def test_both_versions_end_with_their_function_or_app(
    one: ClusterOfOne, is_removed: bool
) -> None:
    function, old = serving(one)
    deploy(one, function)
    if is_removed:
        one.scheduler.replace_app(AppId(one.app_id), [], recreate=False, reason="it is gone")
    else:
        one.scheduler.stop_app(AppId(one.app_id), "enough")
    one.advance(5)
    assert (old.is_told_to_end, one.launcher.last.is_told_to_end) == (True, True)


async def test_a_server_that_answers_and_dies_again_and_again_is_reported(
    one: ClusterOfOne,
) -> None:
    function = one.function(web=SERVER)
    for _ in range(2):
        one.container(function).exit(ContainerExitedError("it has stopped listening"))
    last = one.container(function)
    assert loops(one) == ["2 containers in a row crashed: it has stopped listening"]
    one.advance(STEADY_US / 1e6 + 60)
    last.exit()
    assert loops(one) == []
