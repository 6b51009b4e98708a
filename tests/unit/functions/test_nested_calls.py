"""Calls that containers make: a parent that waits never stands in its child's way."""

from __future__ import annotations

import pytest

from hostd.errors import NotFoundError, ResourceExhaustedError
from hostd.functions import nesting
from hostd.scheduler.resources import Resources
from tests.fakes.cluster_of_one import ClusterOfOne
from tests.fakes.fake_launcher import FakeContainer


def busy(one: ClusterOfOne, function: str, payload: bytes = b"parent") -> FakeContainer:
    """A new container of the function that runs an input."""
    before = len(one.launcher.containers)
    one.call(function, payload)
    one.advance(1)
    assert len(one.launcher.containers) == before + 1
    one.launcher.last.ready()
    assert one.launcher.last.payload == payload
    return one.launcher.last


async def test_function_with_one_container_can_call_itself(one: ClusterOfOne) -> None:
    function = one.function(max_containers=1)
    parent = busy(one, function)
    for depth in range(5):
        call = one.call(function, b"child %d" % depth, by=parent)
        one.advance(0.3)
        child = one.launcher.last
        child.ready()
        assert child.payload == b"child %d" % depth
        parent = child
    parent.answer()
    assert one.sink.results(call) == [(0, "ok")]


async def test_clients_inputs_stay_within_the_maximum(one: ClusterOfOne) -> None:
    function = one.function(max_containers=1)
    parent = busy(one, function)
    one.call(function, b"child", by=parent)
    one.call(function, b"from a client")
    one.advance(0.3)
    child = one.launcher.last
    child.ready()
    child.answer()
    one.advance(1)
    assert len(one.launcher.containers) == 2
    assert not child.inputs, "a second input of a client's would run beside the parent"
    parent.answer()
    assert parent.payload == b"from a client"


async def test_child_has_a_place_on_a_full_host() -> None:
    capacity = Resources(cpu=1, memory_mib=1_000)
    one = ClusterOfOne(containers_max=1, capacity=capacity)
    outer = one.function("outer", cpu=1.0)
    inner = one.function("inner", cpu=1.0)
    parent = busy(one, outer)
    call = one.call(inner, b"child", by=parent)
    one.advance(0.3)
    child = one.launcher.last
    assert child.function.spec.name == "inner"
    child.ready()
    child.answer()
    assert one.sink.results(call) == [(0, "ok")]
    parent.answer()
    one.scheduler.check()


async def test_map_over_parents_does_not_fill_the_host_with_them() -> None:
    one = ClusterOfOne(containers_max=3)
    outer, inner = one.function("outer"), one.function("inner")
    one.call(outer, *[b"parent"] * 50)
    served = set()
    for _ in range(20):
        for container in one.launcher.live:
            if not container.is_ready:
                container.ready()
            if container.function.id == outer and container.inputs and container.id not in served:
                served.add(container.id)
                one.call(inner, b"child", by=container)
        one.advance(0.3)
    parents = [each for each in one.launcher.live if each.function.id == outer]
    assert len(parents) == 3
    assert len(one.launcher.live) > 3


async def test_deepest_inputs_run_first(one: ClusterOfOne) -> None:
    function = one.function(max_containers=1)
    parent = busy(one, function)
    one.call(function, b"client 1", b"client 2")
    one.call(function, b"child 1", b"child 2", by=parent)
    one.advance(0.3)
    child = one.launcher.last
    child.ready()
    order = [child.payload]
    child.answer()
    order.append(child.payload)
    child.answer()
    parent.answer()
    order.append(parent.payload)
    assert order == [b"child 1", b"child 2", b"client 1"]


async def test_inputs_sent_ahead_are_taken_back_from_a_waiting_container(one: ClusterOfOne) -> None:
    function = one.function(max_containers=1)
    container = one.container(function)
    one.call(function, *[b"fast"] * 20)
    while len(container.inputs) < 2:
        container.answer(run_us=100)
    one.call(function, b"child", by=container)
    assert len(container.cancelled) >= 1
    one.advance(0.3)
    one.launcher.last.ready()
    assert one.launcher.last.payload == b"child"


async def test_recursion_without_end_is_refused_with_a_reason(
    one: ClusterOfOne, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nesting, "DEPTH_MAX", 3)
    function = one.function()
    container = busy(one, function)
    for _ in range(3):
        one.call(function, b"again", by=container)
        one.advance(0.3)
        container = one.launcher.last
        container.ready()
    with pytest.raises(ResourceExhaustedError, match="nested 4 deep"):
        one.call(function, b"again", by=container)


async def test_container_that_ended_cannot_call(one: ClusterOfOne) -> None:
    function = one.function()
    container = busy(one, function)
    container.exit(None, "gone")
    with pytest.raises(NotFoundError):
        one.call(function, b"late", by=container)


async def test_parents_that_die_leave_no_trace(one: ClusterOfOne) -> None:
    outer, inner = one.function("outer", max_containers=1), one.function("inner")
    parent = busy(one, outer)
    child = one.call(inner, b"child", by=parent)
    one.advance(0.3)
    parent.exit(None, "killed")
    one.launcher.containers[1].ready()
    one.launcher.containers[1].answer()
    assert one.sink.results(child) == [(0, "ok")]
    one.scheduler.check()


def inputs_that_run(one, function):
    """Let all containers that the scheduler wants start, and return what those of a function run."""
    for _ in range(3):
        one.advance(1)
        for container in one.launcher.live:
            if not container.is_ready:
                container.ready()
    return {e.payload: e for e in one.launcher.live if e.function.id == function and e.inputs}


@pytest.mark.parametrize("runs", [1, 2])
async def test_nested_inputs_stay_within_the_maximum_while_a_sibling_waits(one, runs):
    outer, inner = one.function("outer"), one.function("inner")
    serial = one.function("serial", max_containers=1)
    for root in [busy(one, outer) for _ in range(runs)]:
        one.call(serial, b"first", b"second", by=root)
    first = inputs_that_run(one, serial)[b"first"]
    one.call(inner, b"child", by=first)
    inputs_that_run(one, serial)
    assert [each for each in one.launcher.live if each.function.id == serial] == [first]


async def test_functions_with_one_container_can_call_each_other_crosswise(one):
    outer = one.function("outer")
    left, right = one.function("left", max_containers=1), one.function("right", max_containers=1)
    root = busy(one, outer)
    one.call(left, b"left", by=root)
    one.call(right, b"right", by=root)
    one.call(right, b"from the left", by=inputs_that_run(one, left)[b"left"])
    one.call(left, b"from the right", by=inputs_that_run(one, right)[b"right"])
    assert b"from the left" in inputs_that_run(one, right)


async def test_child_of_a_spawned_call_runs_when_a_deeper_container_depends_on_it(one):
    outer, inner = one.function("outer"), one.function("inner")
    serial, other = one.function("serial", max_containers=1), one.function("other")
    one.call(serial, b"deep", by=busy(one, outer))
    one.call(inner, b"deeper", by=inputs_that_run(one, serial)[b"deep"])
    deeper = inputs_that_run(one, inner)[b"deeper"]
    spawned = one.call(other, b"spawned")
    one.call(serial, b"shallow", by=inputs_that_run(one, other)[b"spawned"])
    assert b"shallow" not in inputs_that_run(one, serial)
    with one.scheduler.waiting(deeper.id, "", [spawned]):
        assert b"shallow" in inputs_that_run(one, serial)
