"""Inputs side by side in a container, batches, and the timeouts and cancels of both."""

from __future__ import annotations

import pytest

from hostd.errors import ContainerExitedError
from hostd.model import AutoscalerUpdate
from tests.fakes.cluster_of_one import ClusterOfOne


async def test_container_runs_as_many_inputs_as_it_may(one: ClusterOfOne) -> None:
    function = one.function(inputs_max=3, max_containers=1)
    one.call(function, *[b"%d" % n for n in range(5)])
    one.launcher.last.ready()
    assert list(one.launcher.last.inputs.values()) == [b"0", b"1", b"2"]
    one.launcher.last.answer(token=2)
    assert list(one.launcher.last.inputs.values()) == [b"0", b"2", b"3"]


async def test_containers_are_filled_to_the_target_before_others_start(one: ClusterOfOne) -> None:
    function = one.function(inputs_max=10, inputs_target=4)
    one.call(function, *[b"x"] * 4)
    one.launcher.last.ready()
    assert len(one.launcher.containers) == 1
    one.call(function, *[b"x"] * 4)
    one.advance(1)
    assert len(one.launcher.containers[0].inputs) == 8, "a burst does not wait for a start"
    one.launcher.containers[0].answer(run_us=3_000_000)
    one.call(function, *[b"x"] * 10)
    one.advance(1)
    assert len(one.launcher.containers) > 1


async def test_late_input_is_cancelled_and_its_neighbours_go_on(one: ClusterOfOne) -> None:
    function = one.function(inputs_max=2, timeout_s=10.0)
    late = one.call(function, b"late")
    one.launcher.last.ready()
    one.advance(8)
    good = one.call(function, b"good")
    one.advance(3)
    container = one.launcher.last
    assert one.sink.problem_codes(late) == ["function_timed_out"]
    assert container.cancelled == [1]
    container.raise_error("InputCancellation")
    container.answer()
    assert one.sink.results(good) == [(0, "ok")]
    assert not container.is_told_to_end


async def test_input_that_ignores_its_cancel_ends_the_container_last(one: ClusterOfOne) -> None:
    function = one.function(inputs_max=2)
    stuck, good = one.call(function, b"stuck"), one.call(function, b"good")
    container = one.launcher.last
    container.ready()
    one.scheduler.cancel_call(stuck, "test")
    one.advance(6)
    assert container.kills == 0
    container.answer(token=2)
    assert one.sink.results(good) == [(0, "ok")]
    one.advance(6)
    assert container.kills == 1


async def test_crash_fails_every_input_that_ran(one: ClusterOfOne) -> None:
    call = one.call(one.function(inputs_max=2), b"a", b"b")
    one.launcher.last.ready()
    one.launcher.last.exit(ContainerExitedError("killed by signal 11"), "signal 11")
    assert one.sink.problem_codes(call) == ["container_exited"] * 2


async def test_full_batch_goes_at_once_and_a_small_one_after_its_wait(one: ClusterOfOne) -> None:
    function = one.function(batch_size_max=3, batch_wait_ms=500, max_containers=1)
    one.call(function, *[b"%d" % n for n in range(5)])
    container = one.launcher.last
    container.ready()
    assert (container.sent, container.batches) == ([b"0", b"1", b"2"], [3])
    for _ in range(3):
        container.answer()
    assert len(container.sent) == 3
    one.advance(0.5)
    assert (container.sent[3:], container.batches) == ([b"3", b"4"], [3, 5])


async def test_late_batch_is_late_as_a_whole(one: ClusterOfOne) -> None:
    call = one.call(one.function(batch_size_max=2, timeout_s=5.0), b"a", b"b")
    one.launcher.last.ready()
    one.advance(6)
    assert one.sink.problem_codes(call) == ["function_timed_out"] * 2
    assert one.launcher.last.cancelled == [1, 2]


async def test_one_cancelled_input_of_a_batch_leaves_the_others_alone(one: ClusterOfOne) -> None:
    function = one.function(batch_size_max=2, batch_wait_ms=1)
    first, second = one.call(function, b"a"), one.call(function, b"b")
    one.launcher.last.ready()
    one.advance(0.1)
    one.scheduler.cancel_call(first, "test")
    one.advance(20)
    assert one.launcher.last.kills == 0
    one.launcher.last.answer()
    one.launcher.last.answer()
    assert one.sink.results(second) == [(0, "ok")]


async def test_lower_maximum_ends_idle_containers_and_lets_busy_ones_finish(
    one: ClusterOfOne,
) -> None:
    function = one.function(min_containers=3)
    for container in one.launcher.containers:
        container.ready()
    one.call(function, b"busy")
    one.scheduler.update_autoscaler(function, AutoscalerUpdate(min_containers=0, max_containers=1))
    told = [each.is_told_to_end for each in one.launcher.containers]
    assert told == [True, True, False]
    stats = one.scheduler.function_stats(function)
    assert (stats.num_total_runners, stats.num_running_inputs, stats.backlog) == (1, 1, 0)


@pytest.mark.parametrize("count", [1, 40])
async def test_load_of_shared_containers_is_counted_in_containers(
    one: ClusterOfOne, count: int
) -> None:
    function = one.function(inputs_max=40)
    one.call(function, *[b"x"] * count)
    assert len(one.launcher.containers) == 1
