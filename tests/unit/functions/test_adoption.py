"""Containers that outlived a scheduler: who gets them, and what they run."""

from __future__ import annotations

from typing import Any

import pytest

from hostd.agent.functions.events import LOST
from hostd.agent.functions.survivors import Survivor
from hostd.errors import EnterError
from hostd.functions.adoption import CLAIM_S
from hostd.ids import AppId, ContainerId, FunctionId, new_id
from hostd.model import GPU, FunctionDefinition, FunctionSpec, HeldInput, InputTimings, WebSpec
from hostd.runtime.adoption import KeptContainer
from hostd.runtime.oci.rootfs import User
from hostd.scheduler.resources import Resources
from tests.fakes.cluster_of_one import ClusterOfOne

IMAGE = "im-" + "a" * 26
OLD = "fc-" + "0" * 26
"""A call that began before."""


class Restarted(ClusterOfOne):
    """A scheduler that finds one container with one input, number 7 of the call OLD."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.function_id = FunctionId(new_id("fu"))
        self.old_app = AppId(new_id("ap"))

    def definition(self, **fields: Any) -> FunctionDefinition:
        spec = FunctionSpec(name="train", image_id=IMAGE, module="m", qualname="f", **fields)
        return FunctionDefinition(
            id=self.function_id, app_id=self.old_app, spec=spec, layers=(IMAGE,)
        )

    def leave(self, function: FunctionDefinition, *, gpus: tuple[str, ...] = ()) -> None:
        kept = KeptContainer(
            id="ct-1", pid=1, user=User(), cwd="/", profile="function", netns="", address=None,
            interface=None,
        )  # fmt: skip
        inputs = [HeldInput(token=5, input_id=f"{OLD}:7", sent_us=0)]
        survivor = Survivor(
            boot_id="",
            held=None,
            container=kept,
            function=function,
            gpus=list(gpus),
            lib="",
            inputs=inputs,
        )
        self.launcher.survivors[ContainerId("ct-1")] = survivor
        self.monitor.refresh_here()

    def take_app(self, function: FunctionDefinition) -> None:
        self.scheduler.add_app("train", [function], self.old_app, self.sink)
        self.scheduler.check()

    def ask_again(self, number: int) -> str:
        call_id = new_id("fc")
        scheduler: Any = self.scheduler
        scheduler.open_call(call_id, self.function_id, "map", self.sink, origin=OLD)
        scheduler.add_inputs(call_id, [b"again"], last=True, numbers=[number])
        scheduler.check()
        return call_id


@pytest.fixture
def one() -> Restarted:
    restarted = Restarted()
    restarted.advance(100)
    return restarted


def test_whoever_asks_again_gets_the_execution_that_runs(one: Restarted) -> None:
    one.leave(one.definition())
    one.take_app(one.definition())
    call = one.ask_again(7)
    (container,) = one.launcher.containers
    assert (container.id, container.sent) == ("ct-1", [])
    container.answer(token=5)
    assert one.sink.results(call) == [(0, "ok")]
    one.ask_again(8)
    assert container.sent == [b"again"]


@pytest.mark.parametrize("has_answered", [False, True])
def test_a_guest_gives_no_result_for_an_input_of_another_function(
    one: Restarted, has_answered: bool
) -> None:
    one.leave(one.definition())
    one.take_app(one.definition())
    one.scheduler._engine.fleet.containers[ContainerId("ct-1")].host_id = new_id("hg")
    if has_answered:
        one.launcher.last.answer(token=5)
    one.function_id, one.old_app = FunctionId(new_id("fu")), AppId(new_id("ap"))
    one.take_app(one.definition())
    call = one.ask_again(7)
    if not has_answered:
        one.launcher.containers[0].answer(token=5)
    one.advance(0)
    assert one.sink.results(call) == []
    assert one.launcher.last.function.id == one.function_id, "it begins anew"


def test_an_answer_waits_for_the_question(one: Restarted) -> None:
    one.leave(one.definition())
    one.take_app(one.definition())
    one.launcher.last.answer(token=5)
    call = one.ask_again(7)
    one.advance(0)
    assert one.sink.results(call) == [(0, "ok")]
    assert len(one.launcher.containers) == 1


def test_what_nobody_asks_for_is_cancelled_and_its_container_is_used_again(one: Restarted) -> None:
    one.leave(one.definition())
    one.take_app(one.definition())
    one.advance(CLAIM_S + 1)
    container = one.launcher.last
    assert container.cancelled == [5]
    container.answer("failed", b"{}", token=5)
    one.ask_again(7)
    assert container.sent == [b"again"]


def test_the_timeout_counts_from_the_beginning(one: Restarted) -> None:
    one.leave(one.definition(timeout_s=130.0))
    one.take_app(one.definition(timeout_s=130.0))
    call = one.ask_again(7)
    one.advance(20)
    assert not one.sink.results(call)
    one.advance(15)
    assert one.sink.problem_codes(call) == ["function_timed_out"]


def test_a_container_that_dies_gives_its_input_back(one: Restarted) -> None:
    one.leave(one.definition())
    one.take_app(one.definition())
    one.launcher.last.exit()
    call = one.ask_again(7)
    assert one.launcher.last.id != "ct-1"
    one.launcher.last.ready()
    one.launcher.last.answer()
    assert one.sink.results(call) == [(0, "ok")]


def test_a_container_of_another_version_is_not_used(one: Restarted) -> None:
    one.leave(one.definition(memory_mib=1))
    one.take_app(one.definition(memory_mib=2))
    one.ask_again(7)
    assert one.launcher.last.id != "ct-1"


def test_gpus_of_a_container_that_nobody_resumed_are_not_free() -> None:
    gpu = GPU(id="GPU-0", model="Tesla T4", minor=0)
    capacity = Resources(cpu=8, memory_mib=8_000, gpus=(gpu,))
    one = Restarted(capacity=capacity)
    one.leave(one.definition(gpu=["T4:1"]), gpus=("GPU-0",))
    function = one.function(gpu=["T4:1"])
    one.call(function, b"x")
    assert one.launcher.containers == []
    one.take_app(one.definition(gpu=["T4:1"]))
    call = one.ask_again(7)
    one.launcher.last.answer(token=5)
    assert one.sink.results(call) == [(0, "ok")]


def test_container_that_comes_when_its_app_has_stopped_ends(one: Restarted) -> None:
    function = one.definition()
    one.take_app(function)
    one.scheduler.stop_app(one.old_app, "its client has gone")
    one.leave(function)
    one.scheduler.settle()
    (container,) = one.launcher.live
    assert len(container.stop_calls) == 1
    container.exit(None)
    one.scheduler.check()


def test_input_that_began_anew_is_cancelled_in_a_container_that_comes_late(one: Restarted) -> None:
    one.take_app(one.definition())
    one.ask_again(7)
    one.launcher.last.ready()
    one.leave(one.definition())
    one.scheduler.settle()
    (container,) = (each for each in one.launcher.containers if each.id == "ct-1")
    assert container.cancelled == [5]
    one.scheduler.check()


def test_caller_that_is_faster_than_its_app_gets_the_execution_that_runs(one: Restarted) -> None:
    one.take_app(one.definition())
    call = one.ask_again(7)
    one.leave(one.definition())
    one.scheduler.settle()
    found = next(each for each in one.launcher.containers if each.id == "ct-1")
    one.scheduler.check()
    found.answer(token=5)
    assert (found.cancelled, one.sink.results(call)) == ([], [(0, "ok")])
    one.scheduler.check()


@pytest.mark.parametrize("is_claimed", [True, False])
def test_an_input_that_its_container_lost_runs_there_again(one: Restarted, is_claimed) -> None:
    one.leave(one.definition())
    one.take_app(one.definition())
    (container,) = one.launcher.containers
    call = one.ask_again(7) if is_claimed else None
    container.answer("failed", LOST, token=5)
    call = call or one.ask_again(7)
    container.answer()
    assert (container.sent, one.sink.results(call)) == ([b"again"], [(0, "ok")])


def test_a_stream_is_cancelled_and_the_input_beside_it_goes_on(one: Restarted) -> None:
    one.leave(one.definition(inputs_max=2))
    one.launcher.survivors["ct-1"].inputs.append(HeldInput(6, "", 0))
    one.take_app(one.definition(inputs_max=2))
    (container,) = one.launcher.containers
    container.answer("failed", b"{}", token=6)
    one.advance(CLAIM_S / 2)
    assert (container.cancelled, container.kills) == ([6], 0)


@pytest.mark.parametrize("is_noticed", [True, False])
def test_a_client_that_was_cut_off_gets_what_still_runs(one: Restarted, is_noticed: bool) -> None:
    one.take_app(one.definition())
    first: Any = one.ask_again(7)
    one.launcher.last.ready()
    if is_noticed:
        one.scheduler.release_call(first)
    one.advance(CLAIM_S - 1)
    call = one.ask_again(7)
    one.advance(10)
    (container,) = one.launcher.containers
    container.answer()
    assert (container.sent, container.cancelled) == ([b"again"], [])
    assert (one.sink.results(first), one.sink.results(call)) == ([], [(0, "ok")])


def resume_generator(one, yielded):
    call = new_id("fc")
    one.scheduler.open_call(call, one.function_id, "gen", one.sink, origin=OLD, yielded=yielded)
    one.scheduler.add_inputs(call, [b"again"], last=True, numbers=[7])
    one.advance(0)
    one.scheduler.check()
    return call


@pytest.mark.parametrize("before_the_client", [0, 1, 9])
@pytest.mark.parametrize(
    ("kept", "expected"), [([1, 2, 3], [b"2", b"3", "end"]), ([3], []), ([], []), ([2], [b"2"])]
)
def test_a_generator_goes_on_where_its_client_is_or_fails(one, before_the_client, kept, expected):
    one.leave(one.definition(is_generator=True))
    one.take_app(one.definition(is_generator=True))
    outputs = [("yield", [b"%d" % each], InputTimings(values_before=each)) for each in kept]
    outputs.append(("end", [], InputTimings(values_before=4)))
    container = one.launcher.last
    for each in outputs[:before_the_client]:
        container.events.input_output(container.id, 5, *each)
    call = resume_generator(one, yielded=2)
    for each in outputs[before_the_client:]:
        container.events.input_output(container.id, 5, *each)
    items = one.sink.items.get(call, [])
    assert [
        fields[0] if fields else status for _, status, fields in items if status != "failed"
    ] == expected
    assert one.scheduler.statistics().calls_open == 0
    assert container.sent == []


def test_a_resumed_generator_that_runs_nowhere_does_not_start_again(one):
    one.take_app(one.definition(is_generator=True))
    call = resume_generator(one, yielded=2)
    assert "broke off after 2 values" in one.sink.ends[call]["problem"]["detail"]
    assert one.launcher.containers == []


@pytest.mark.parametrize("is_old_version", [False, True])
async def test_a_web_request_goes_on_until_its_timeout(
    one: Restarted, is_old_version: bool
) -> None:
    function = one.definition(timeout_s=300, inputs_max=4)
    one.leave(one.definition(timeout_s=300, inputs_max=5) if is_old_version else function)
    (survivor,) = one.launcher.survivors.values()
    now_us = one.clock.monotonic_us()
    survivor.inputs[:] = [HeldInput(5, "", now_us - 100_000_000, True), HeldInput(6, "", now_us)]
    one.take_app(function)
    container = one.launcher.last
    container.answer("failed", LOST, token=6)
    one.advance(190)
    assert (container.cancelled, container.is_told_to_end) == ([6], False)
    one.advance(11)
    assert container.cancelled == [6, 5]


async def test_the_old_version_serves_its_endpoint_until_the_new_one_starts(one: Restarted) -> None:
    web = WebSpec(kind="asgi")
    one.leave(one.definition(web=web, memory_mib=1))
    one.launcher.survivors[ContainerId("ct-1")].inputs.clear()
    one.take_app(one.definition(web=web, memory_mib=2))
    old, new = one.launcher.containers
    new.exit(EnterError("a typo"))
    request = one.call(one.function_id, b"request", kind="unary")
    old.answer()
    assert one.sink.results(request) == [(0, "ok")]
    one.advance(2)
    one.launcher.last.ready()
    assert old.is_told_to_end


@pytest.mark.parametrize("case", ["recreate", "started"])
async def test_an_old_container_that_returns_too_late_gets_no_request(
    one: Restarted, case: str
) -> None:
    old, new = (one.definition(web=WebSpec(kind="asgi"), memory_mib=size) for size in (1, 2))
    one.take_app(old)
    one.scheduler.replace_app(one.old_app, [new], recreate=case == "recreate", reason="deployed")
    if case == "started":
        one.container(one.function_id).exit()
    one.leave(old)
    one.scheduler.settle()
    assert "ct-1" not in [each.id for each in one.launcher.containers]
