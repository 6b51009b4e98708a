"""The calls of one function take turns in its line."""

from __future__ import annotations

from tests.fakes.cluster_of_one import ClusterOfOne
from tests.fakes.fake_launcher import FakeContainer


def work_off(container: FakeContainer) -> list[bytes]:
    """Answer all inputs slowly, and return their arguments without that of the warm-up."""
    while container.inputs:
        container.answer(run_us=1_000_000)
    return container.sent[1:]


async def test_later_calls_do_not_wait_for_the_end_of_a_map(one: ClusterOfOne) -> None:
    function = one.function(max_containers=1)
    container = one.container(function)
    one.call(function, b"a1", b"a2", b"a3", b"a4", b"a5")
    one.call(function, b"b1", b"b2")
    one.call(function, b"c", kind="unary")
    assert work_off(container) == [b"a1", b"a2", b"b1", b"c", b"a3", b"b2", b"a4", b"a5"]


async def test_single_calls_run_in_the_order_of_their_arrival(one: ClusterOfOne) -> None:
    function = one.function(max_containers=1)
    container = one.container(function)
    for payload in (b"a", b"b", b"c", b"d"):
        one.call(function, payload, kind="unary")
    assert work_off(container) == [b"a", b"b", b"c", b"d"]


async def test_a_cancelled_call_loses_its_turns(one: ClusterOfOne) -> None:
    function = one.function(max_containers=1)
    container = one.container(function)
    one.call(function, b"a1", b"a2", b"a3")
    cancelled = one.call(function, b"b1", b"b2")
    one.call(function, b"c1", b"c2")
    one.scheduler.cancel_call(cancelled, "by the test")
    one.scheduler.check()
    assert work_off(container) == [b"a1", b"a2", b"c1", b"a3", b"c2"]


async def test_explain_counts_the_turns_before_a_call(one: ClusterOfOne) -> None:
    function = one.function(max_containers=1)
    one.container(function)
    one.call(function, *[b"a"] * 500)
    call = one.call(function, b"b", kind="unary")
    assert "2nd" in (await one.scheduler.explain(call)).sentence
