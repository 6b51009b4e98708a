"""A new version of an app: what waits runs in it, what runs ends or begins again."""

from __future__ import annotations

import pytest

from hostd.ids import AppId, FunctionId
from tests.fakes.cluster_of_one import ClusterOfOne


def publish(one: ClusterOfOne, *functions: FunctionId, recreate: bool = False) -> None:
    """A new version with functions of these ids."""
    definitions = one.definitions(
        AppId(one.app_id), {f"f{n}": id for n, id in enumerate(functions)}
    )
    one.scheduler.replace_app(
        AppId(one.app_id), definitions, recreate=recreate, reason="version 2 takes its place"
    )
    one.scheduler.check()


async def test_rolling_lets_a_running_input_end_and_gives_the_next_to_the_new_version(
    one: ClusterOfOne,
) -> None:
    function = one.function(max_containers=1)
    old = one.container(function)
    call = one.call(function, b"runs", b"waits")
    publish(one, function)
    one.advance(0.1)
    new = one.launcher.last
    assert new is not old
    assert not old.is_told_to_end
    new.ready()
    old.answer()
    assert old.is_told_to_end
    assert new.payload == b"waits"
    new.answer()
    old.exit()
    assert one.sink.results(call) == [(0, "ok"), (1, "ok")]
    one.scheduler.check()


async def test_recreate_runs_an_interrupted_input_again_in_the_new_version(
    one: ClusterOfOne,
) -> None:
    function = one.function()
    old = one.container(function)
    call = one.call(function, b"runs")
    publish(one, function, recreate=True)
    assert old.is_told_to_end
    old.exit()
    one.advance(0.1)
    new = one.launcher.last
    assert new is not old
    new.ready()
    new.answer()
    assert one.sink.results(call) == [(0, "ok")]
    one.scheduler.check()


@pytest.mark.parametrize("recreate", [False, True])
async def test_calls_of_a_function_that_is_left_out_end(one: ClusterOfOne, recreate: bool) -> None:
    function, other = one.function(), FunctionId("fu-other")
    one.container(function)
    call = one.call(function, b"runs")
    publish(one, other, recreate=recreate)
    problem = one.sink.ends[call]["problem"]
    assert problem is not None
    assert problem["code"] == "not_found"
