"""Flow control in the scheduler: windows, pauses, their timeouts, and the rules against deadlocks."""

import pytest

from hostd.errors import ResourceExhaustedError
from hostd.functions import credit, service
from hostd.ids import CallId, new_id
from hostd.model.stream import WINDOW_BYTES_MIN

MIB = 2**20
LARGE = 100 * MIB
"""One such result fills any window of a user who has the least budget."""


@pytest.fixture
def least_budget(monkeypatch):
    monkeypatch.setattr(credit, "USER_BYTES", WINDOW_BYTES_MIN)


def begin(one, function, *payloads, kind="map", last=True, owner="ada"):
    call = CallId(new_id("fc"))
    one.scheduler.open_call(call, function, kind, one.sink, owner=owner)
    flow = one.scheduler.flow_of(call)
    one.scheduler.add_inputs(call, payloads, last=last)
    flow.note_inputs()
    return call, flow


def fill(one, flow, index=0):
    flow.note_result(index, LARGE)
    one.advance(0)


async def test_a_small_call_gets_no_message(one):
    _, flow = begin(one, one.function(), b"x", last=False)
    flow.on_window = pytest.fail
    one.advance(1)
    assert not flow.is_large


async def test_the_window_for_arguments_grows_with_the_containers(one):
    call, flow = begin(one, one.function(), bytes(3 * MIB), last=False)
    assert flow.arguments_window == credit.AHEAD_BYTES + 2 * 3 * MIB
    one.scheduler.add_inputs(call, [bytes(3 * MIB)] * 2, last=False)
    one.advance(1)
    assert (
        flow.arguments_window == credit.AHEAD_BYTES + (len(one.launcher.containers) + 1) * 3 * MIB
    )
    assert len(one.launcher.containers) > 1


async def test_no_input_is_sent_ahead_of_a_large_result(one):
    function = one.function(max_containers=1)
    container = one.container(function)
    _, flow = begin(one, function, *[b"x"] * 100)
    flow.note_result(0, 2 * MIB)
    for _ in range(50):
        container.answer(run_us=10)
    assert len(container.inputs) == 1


async def test_one_user_s_full_budget_leaves_another_s_window_whole(one, monkeypatch):
    monkeypatch.setattr(credit, "USER_BYTES", 8 * MIB)
    function = one.function(max_containers=1)
    begin(one, function, bytes(8 * MIB))
    _, own = begin(one, function, bytes(MIB), last=False)
    _, other = begin(one, function, bytes(MIB), last=False, owner="ben")
    assert own.arguments_window == WINDOW_BYTES_MIN
    assert other.arguments_window == 8 * MIB


async def test_the_limit_of_arguments_without_credit_is_one_for_each_user(one, monkeypatch):
    monkeypatch.setattr(service, "PAYLOAD_BYTES_HELD_MAX", 100)
    function = one.function()
    begin(one, function, bytes(90))
    begin(one, function, bytes(90), owner="ben")
    with pytest.raises(ResourceExhaustedError):
        begin(one, function, bytes(90))


async def test_a_map_pauses_until_its_results_are_taken_and_others_go_on(one, least_budget):
    function = one.function(max_containers=1, timeout_s=5)
    container = one.container(function)
    call, flow = begin(one, function, b"0", b"1", b"2", last=False)
    container.answer()
    fill(one, flow)
    container.answer()
    one.scheduler.add_inputs(call, [b"3"], last=True)
    assert not container.inputs
    assert "is paused until its caller" in (await one.scheduler.explain(call)).sentence
    one.call(function, b"other", kind="unary")
    container.answer()
    one.advance(30)
    flow.note_taken(LARGE)
    container.answer()
    container.answer()
    assert container.sent[1:] == [b"0", b"1", b"other", b"2", b"3"]
    assert one.sink.results(call) == [(index, "ok") for index in range(4)]


async def test_an_input_that_an_ordered_map_waits_for_is_not_paused(one, least_budget):
    function = one.function(max_containers=2, min_containers=2)
    one.advance(0.3)
    for each in one.launcher.containers:
        each.ready()
    call, flow = begin(one, function, b"0", b"1", b"2", b"3")
    first, second = sorted(one.launcher.containers, key=lambda each: each.payload)
    second.answer()
    first.exit()  # Input 0 is back in the line, and the client holds result 1 until it has run.
    fill(one, flow, index=1)
    second.answer()
    second.answer()
    assert one.sink.results(call) == [(1, "ok"), (2, "ok"), (0, "ok")]
    assert not second.inputs


async def test_paused_inputs_can_be_cancelled(one, least_budget):
    function = one.function(max_containers=1)
    container = one.container(function)
    call, flow = begin(one, function, b"0", b"1", b"2")
    container.answer()
    fill(one, flow)
    one.scheduler.cancel_queued(function, call)
    assert one.sink.problem_codes(call) == ["cancelled"]


@pytest.mark.parametrize("inputs_max", [1, 4])
async def test_the_pause_of_a_generator_counts_toward_no_timeout(one, inputs_max):
    function = one.function(is_generator=True, timeout_s=10, inputs_max=inputs_max)
    call, flow = begin(one, function, b"", kind="gen")
    one.advance(0.3)
    container = one.launcher.last
    container.ready()
    one.advance(6)
    fill(one, flow)
    assert container.paused == {container.token}
    one.advance(100)
    flow.note_taken(LARGE)
    assert not container.paused
    one.advance(3)
    assert one.sink.problem_codes(call) == []
    one.advance(2)
    assert one.sink.problem_codes(call) == ["function_timed_out"]


async def test_an_input_beside_a_paused_generator_still_times_out(one):
    function = one.function(is_generator=True, timeout_s=10, inputs_max=4)
    _, flow = begin(one, function, b"", kind="gen")
    one.advance(0.3)
    one.launcher.last.ready()
    fill(one, flow)
    later, _ = begin(one, function, b"", kind="gen")
    one.advance(11)
    assert one.sink.problem_codes(later) == ["function_timed_out"]


async def test_a_paused_generator_is_reported_only_when_it_blocks_its_user_s_call(one):
    function = one.function(is_generator=True, max_containers=1)
    _, flow = begin(one, function, b"", kind="gen")
    reports = []
    flow.on_blocking = lambda: reports.append(1)
    one.advance(0.3)
    one.launcher.last.ready()
    fill(one, flow)
    begin(one, function, b"", kind="gen", owner="ben")
    one.advance(10)
    assert not reports
    begin(one, function, b"", kind="gen")
    one.advance(1)
    assert reports


async def test_the_inputs_after_a_failed_one_are_cancelled_and_earlier_ones_finish(one):
    function = one.function(max_containers=1, inputs_max=3)
    container = one.container(function)
    call, _ = begin(one, function, b"0", b"1", b"2", b"3", b"4", last=False)
    early, failing, _ = container.inputs
    container.answer("raised", b"ValueError", b"no", b"", b"", token=failing)
    one.scheduler.cancel_after(call, 1)
    one.scheduler.check()
    assert [container.inputs[token] for token in container.cancelled] == [b"2", b"3"]
    container.answer(token=early)
    assert one.sink.results(call) == [(1, "raised"), (0, "ok")]
    assert one.sink.ends[call]["problem"] is None
    assert one.scheduler.statistics().bytes_held == 0
