"""Retries avoid their container, batches are split, and a container that retires is replaced."""

from __future__ import annotations

import pytest

from hostd.agent.functions.events import DECLINED, GPU_BROKEN
from hostd.functions.calls import LOSSES_MAX
from hostd.functions.retrying import OTHER_CONTAINER_WAIT_S
from hostd.ids import FunctionId
from tests.fakes.cluster_of_one import ClusterOfOne
from tests.fakes.fake_launcher import FakeContainer


def two_containers(one: ClusterOfOne) -> FunctionId:
    function = one.function(max_retries=2, min_containers=2, max_containers=2)
    for each in one.launcher.live:
        each.ready()
    return function


def holder_of(one: ClusterOfOne, payload: bytes) -> FakeContainer:
    (found,) = [each for each in one.launcher.live if payload in each.inputs.values()]
    return found


async def test_a_retry_goes_to_another_idle_container(one: ClusterOfOne) -> None:
    one.call(two_containers(one), b"input")
    first = holder_of(one, b"input")
    first.raise_error()
    one.advance(1.1)
    assert holder_of(one, b"input") is not first


async def test_a_retry_waits_for_another_container_that_is_busy(one: ClusterOfOne) -> None:
    function = two_containers(one)
    one.call(function, b"slow", b"input")
    failing, other = holder_of(one, b"input"), holder_of(one, b"slow")
    failing.raise_error()
    one.advance(1.1)
    one.call(function, b"later")
    assert failing.payload == b"later"
    other.answer()
    assert other.payload == b"input"


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_that_wait_ends_in_time_or_with_its_call(
    one: ClusterOfOne, is_cancelled: bool
) -> None:
    function = two_containers(one)
    one.call(function, b"slow")
    call = one.call(function, b"input")
    failing = holder_of(one, b"input")
    failing.raise_error()
    one.advance(1.1)
    if is_cancelled:
        one.scheduler.cancel_call(call, "enough")
    one.advance(OTHER_CONTAINER_WAIT_S)
    assert list(failing.inputs.values()) == ([] if is_cancelled else [b"input"])
    assert not one.scheduler._engine._retries.waiting


@pytest.mark.parametrize("retries", [1, 3])
async def test_bad_inputs_of_batches_fail_only_themselves(one: ClusterOfOne, retries: int) -> None:
    function = one.function(
        max_retries=retries, batch_size_max=32, batch_wait_ms=10, max_containers=1
    )
    bad = {7, 8, 150}
    call = one.call(function, *(b"%d" % number for number in range(200)))
    container = one.launcher.last
    container.ready()
    for _ in range(1_000):
        batch = dict(container.inputs)
        for token in batch:
            if bad.isdisjoint(map(int, batch.values())):
                container.answer(token=token)
            else:
                container.answer("raised", b"ValueError", b"", b"", b"", token=token)
        one.advance(0.1)
    results = one.sink.results(call)
    assert len(results) == 200
    assert {index for index, status in results if status != "ok"} == bad
    assert container.sent.count(b"7") == retries + 1


async def test_a_retiring_container_is_replaced_and_declined_inputs_lose_nothing(
    one: ClusterOfOne,
) -> None:
    count = LOSSES_MAX + 4
    call = one.call(one.function(inputs_max=count, max_containers=1), *[b"input"] * count)
    for _ in range(count):
        container = one.launcher.last
        container.ready()
        container.is_retiring = True
        container.answer()
        for token in list(container.inputs):
            container.answer("failed", DECLINED, token=token)
        assert container.is_told_to_end
        container.exit()
        one.advance(0.1)
    assert [status for _, status in one.sink.results(call)] == ["ok"] * count


async def test_the_neighbour_of_a_cuda_error_runs_again_without_retries(one: ClusterOfOne) -> None:
    call = one.call(one.function(inputs_max=2, max_containers=1), b"bad", b"good")
    broken = one.launcher.last
    broken.ready()
    broken.is_retiring = True
    broken.raise_error()
    broken.answer("failed", GPU_BROKEN)
    broken.exit()
    one.launcher.last.ready()
    one.launcher.last.answer()
    assert one.sink.results(call) == [(0, "raised"), (1, "ok")]


async def test_an_input_that_hangs_in_a_retiring_container_times_out(one: ClusterOfOne) -> None:
    call = one.call(one.function(inputs_max=2, timeout_s=10), b"bad", b"hangs")
    broken = one.launcher.last
    broken.ready()
    broken.is_retiring = True
    broken.raise_error()
    one.advance(20)
    assert one.sink.results(call) == [(0, "raised"), (1, "failed")]
    assert broken.is_told_to_end
