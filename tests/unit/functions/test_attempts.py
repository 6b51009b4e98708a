"""Attempts on record, and the wait for silent hosts, under a virtual clock."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from hostd.agent.functions.remote_wire import LeftContainer
from hostd.config import RuntimeConfig
from hostd.errors import ConnectionError
from hostd.ids import AppId, CallId, FunctionId, new_id
from hostd.model import FunctionDefinition, FunctionSpec, HeldInput, Retries, VolumeMount
from hostd.runtime.patience import FENCE_S, Patience
from hostd.store.files.fences import Fence, Writer
from hostd.store.work.attempts import AttemptRow
from tests.fakes.cluster_of_one import ClusterOfOne
from tests.fakes.fake_launcher import FakeContainer

IMAGE = "im-" + "a" * 26
PATIENCE = Patience.of(RuntimeConfig())
HOUR_S = 3_600


class Leader(ClusterOfOne):
    """A scheduler with one durable call of one function; it is its own ``Recorder``."""

    def __init__(self, before: Leader | None = None, **spec: Any):
        super().__init__(clock=before.clock if before else None)
        self.rows: dict[int, AttemptRow] = dict(before.rows) if before else {}
        self.waiting: list[Callable[[], None]] = []
        self.is_silent = before is not None
        self.has: bool | None = None
        fields = {"timeout_s": 86_400.0, **spec}
        self.definition: FunctionDefinition = before.definition if before else FunctionDefinition(
            id=FunctionId(new_id("fu")),
            app_id=AppId(new_id("ap")),
            spec=FunctionSpec(name="train", image_id=IMAGE, module="m", qualname="f", **fields),
            layers=(IMAGE,),
        )  # fmt: skip
        self.call_id: CallId = before.call_id if before else CallId(new_id("fc"))
        self.created_at_us: int = before.created_at_us if before else self.clock.wall_us()
        if before is not None:
            self.scheduler._engine._tokens = iter(range(1_000, 2_000))  # type: ignore[assignment]
        self.scheduler.attempts.start(self, list(self.rows.values()))  # type: ignore[arg-type]
        self.writers: dict[str, Writer] = dict(before.writers) if before else {}
        self.scheduler.writers.start(list(self.writers.values()), self.put_writer, lambda: True)
        self.scheduler.writers.reconcile((), self.is_removed)
        self.scheduler.add_app("train", [self.definition], self.definition.app_id, self.sink)
        if self.call_id:
            self.spawn(self.call_id, self.created_at_us)

    def put_writer(self, writer: Writer) -> None:
        self.writers[writer.container_id] = writer
        if writer.state == "ended":
            del self.writers[writer.container_id]

    is_upgrading = False

    def spawn(self, call_id: str = "", at_us: int = 0) -> Any:
        scheduler: Any = self.scheduler
        call_id, at_us = call_id or new_id("fc"), at_us or self.clock.wall_us()
        scheduler.open_call(call_id, self.definition.id, "unary", self.sink, stored_at_us=at_us)
        scheduler.add_inputs(call_id, [b"x"], last=True)
        return call_id

    def put(self, row: AttemptRow) -> None:
        self.rows[row.token] = row

    def when_written(self, then: Callable[[], None]) -> None:
        self.waiting.append(then)

    def name_of(self, host_id: str) -> str:
        return "gpu1"

    def patience_of(self, host_id: str) -> Patience:
        return PATIENCE

    def is_connected(self, host_id: str) -> bool:
        return not self.is_silent

    def has_other_release(self, host_id: str) -> bool:
        return self.is_upgrading

    def is_removed(self, host_id: str) -> bool:
        return False

    def has_container(self, row: AttemptRow, since_us: int) -> bool | None:
        return self.has

    def why_gone(self, host_id: str) -> str:
        return "its host was rebooted"

    def commit(self) -> None:
        waiting, self.waiting = self.waiting, []
        for then in waiting:
            then()

    def run(self) -> FakeContainer:
        container = self.launcher.last
        if container.id in self.writers:
            self.commit()
        container.ready()
        self.commit()
        return container

    def lose(self, container: FakeContainer) -> LeftContainer:
        held = [HeldInput(t, container.ids[t], self.clock.monotonic_us()) for t in container.inputs]
        self.is_silent = True
        container.exit(ConnectionError("lost", host_id="ho-1"), "its host was lost")
        return LeftContainer(container.id, container.function, [], held)

    def come_back(self, left: LeftContainer) -> bool:
        """Whether the container has to be killed."""
        self.is_silent = False
        if self.scheduler.attempts.judge(left, list(self.rows.values())):
            return True
        self.launcher.survivors[left.id] = left  # type: ignore[assignment]
        if writer := self.writers.get(left.id):
            self.scheduler.writers.heard(writer.host_id, self.launcher.survivors, self.rows)
        self.scheduler.settle()
        self.scheduler.check()
        return False

    def wait(self, seconds: float) -> None:
        self.advance(seconds)
        self.scheduler.record_long_attempts()
        self.scheduler.attempts.reconcile()
        self.advance(0.01)

    @property
    def outcomes(self) -> list[str]:
        return [row.outcome for row in self.rows.values()]

    async def shown(self) -> Any:
        return await self.scheduler.call(self.call_id)


def test_a_job_starts_when_it_is_on_record_and_its_container_ends_when_its_result_is() -> None:
    one = Leader(single_use=True)
    container = one.launcher.last
    container.ready()
    assert (one.outcomes, container.sent) == (["running"], [])
    one.commit()
    container.answer()
    assert (one.outcomes, container.is_told_to_end) == (["succeeded"], False)
    one.commit()
    assert container.is_told_to_end
    one.scheduler.check()


def test_calls_of_a_short_function_wait_for_no_record_until_one_runs_long() -> None:
    one = Leader()
    container = one.run()
    container.answer()
    one.spawn()
    assert (len(container.sent), one.outcomes) == (2, ["succeeded"])
    one.wait(2)
    assert one.outcomes == ["succeeded", "running"]


def test_a_call_that_is_cancelled_before_its_record_is_written_is_cancelled_after_it() -> None:
    one = Leader()
    container = one.launcher.last
    container.ready()
    one.scheduler.cancel_call(one.call_id, "by request")
    container.cancelled.clear()
    one.commit()
    assert (one.outcomes, container.cancelled) == (["cancelled"], [container.token])


@pytest.mark.parametrize("has_new_leader", [False, True])
@pytest.mark.parametrize(
    ("age_s", "spec", "patience_s"),
    [
        (2, {}, 60),
        (600, {}, 600),
        (HOUR_S, {}, 1_800),
        (2, {"single_use": True, "nonpreemptible": True}, 60 + FENCE_S),
    ],
)
async def test_patience_grows_with_age(age_s, spec, patience_s, has_new_leader) -> None:
    one = Leader(**spec)
    container = one.run()
    one.wait(age_s)
    if has_new_leader:
        one = Leader(one)
    else:
        one.lose(container)
    one.wait(patience_s - 1)
    assert one.launcher.live == []
    assert (await one.shown()).why.startswith("waits for host gpu1")
    one.wait(2)
    assert one.outcomes == ["lost"]
    one.run().answer(run_us=0)
    shown = await one.shown()
    assert (shown.state, shown.created_at_us) == ("succeeded", one.created_at_us)
    assert shown.phases_us["earlier_attempts"] > (age_s + patience_s) * 1e6
    assert shown.phases_us.get("queue", 0) < 1e6


@pytest.mark.parametrize("has_new_leader", [False, True])
def test_work_goes_on_when_its_host_is_back_in_time(has_new_leader) -> None:
    one = Leader()
    left = one.lose(one.run())
    if has_new_leader:
        one = Leader(one)
    one.wait(50)
    assert not one.come_back(left)
    one.wait(HOUR_S)
    [container] = one.launcher.live
    assert (container.id, container.sent, container.cancelled) == (left.id, [], [])
    container.answer()
    assert (one.sink.results(one.call_id), one.outcomes) == ([(0, "ok")], ["succeeded"])


def test_a_host_that_says_that_the_container_is_gone_needs_no_patience() -> None:
    one = Leader()
    one.lose(one.run())
    one.has = False
    one.wait(0)
    assert [row.reason for row in one.rows.values()] == ["its host was rebooted"]
    assert len(one.launcher.live) == 1


def test_an_old_copy_is_killed_and_its_owner_told() -> None:
    one = Leader()
    left = one.lose(one.run())
    one.wait(100)
    one.run()
    assert one.come_back(left)
    assert one.come_back(left)  # Its connection broke before it got the verdict.
    assert next(iter(one.rows.values())).reason.count("came back") == 1
    assert [line.text.split(" ended after")[0] for line in one.sink.lines[1:]] == [
        "attempt 1 on host gpu1",
        "attempt 2 starts on host gpu1",
        "host gpu1 came back with an earlier attempt, which is ended now",
    ]


def test_work_that_was_given_up_and_has_not_started_elsewhere_goes_on() -> None:
    one = Leader()
    left = one.lose(one.run())
    one.wait(100)
    assert one.outcomes == ["lost"]
    assert not one.come_back(left)
    assert one.outcomes == ["running"]
    one.launcher.last.answer()
    assert (one.launcher.last.id, one.sink.results(one.call_id)) == (left.id, [(0, "ok")])


def test_a_call_that_is_cancelled_while_its_host_is_silent_ends_there_later() -> None:
    one = Leader()
    left = one.lose(one.run())
    one.scheduler.cancel_call(one.call_id, "by request")
    one.wait(100)
    assert (one.outcomes, one.launcher.live) == (["cancelled"], [])
    assert one.come_back(left)


def test_a_container_on_a_silent_host_counts_for_max_containers() -> None:
    one = Leader(max_containers=1)
    one.lose(one.run())
    one.spawn()
    one.wait(30)
    assert one.launcher.live == []
    one.wait(40)
    assert len(one.launcher.live) == 1


def test_a_new_leader_knows_which_retries_are_used_up() -> None:
    one = Leader(retries=Retries(max_retries=1, initial_delay_s=1.0))
    one.run().raise_error("ValueError", "first")
    one = Leader(one)
    one.run().raise_error("ValueError", "second")
    assert one.sink.results(one.call_id) == [(0, "raised")]
    assert [row.reason for row in one.rows.values()] == ["ValueError: first", "ValueError: second"]


def test_a_container_of_an_earlier_version_finishes_its_input() -> None:
    one = Leader()
    left = one.lose(one.run())
    newer = replace(one.definition.spec, memory_mib=99)
    one.definition = FunctionDefinition(
        id=one.definition.id, app_id=one.definition.app_id, spec=newer, layers=(IMAGE,)
    )
    one = Leader(one)
    assert not one.come_back(left)
    [container] = one.launcher.live
    container.answer()
    assert (one.sink.results(one.call_id), container.is_told_to_end) == ([(0, "ok")], False)
    one.commit()
    assert container.is_told_to_end


def fencing(before: Leader | None = None) -> tuple[Leader, list[Fence]]:
    one = Leader(before, mounts=[VolumeMount(path="/v", volume_id="vo-1")])
    fences: list[Fence] = []
    one.scheduler.attempts.write_fence = fences.append
    return one, fences


@pytest.mark.parametrize("has_new_leader", [False, True])
def test_a_container_is_fenced_only_when_the_wait_for_its_host_is_over(has_new_leader) -> None:
    one, fences = fencing()
    left = one.lose(one.run())
    if has_new_leader:
        one, fences = fencing(one)
    one.wait(50)
    assert fences == []
    one.wait(50)
    assert fences == [Fence(left.id, left.inputs[0].token)]


def test_the_fence_of_an_input_that_goes_on_is_lifted() -> None:
    one, fences = fencing()
    left = one.lose(one.run())
    one.wait(100)
    one.come_back(left)
    assert [each.is_lifted for each in fences] == [False, True]


def test_a_call_that_is_cancelled_on_a_silent_host_is_fenced() -> None:
    one, fences = fencing()
    left = one.lose(one.run())
    one.scheduler.cancel_call(one.call_id, "by request")
    assert [each.container_id for each in fences] == [left.id]


def test_a_short_input_is_fenced_too_and_its_container_gets_no_further_one() -> None:
    one, fences = fencing()
    container = one.run()
    container.answer()
    one.spawn()
    left = one.lose(container)
    assert [each.container_id for each in fences] == [left.id]
    one.come_back(LeftContainer(left.id, left.function, [], []))
    assert (one.launcher.last.id, one.launcher.last.is_told_to_end) == (left.id, True)


def test_a_writer_gets_no_input_before_it_is_on_record_and_its_record_ends_with_it() -> None:
    one, _ = fencing()
    container = one.launcher.last
    container.ready()
    assert (list(one.writers), one.outcomes) == ([container.id], [])
    one.commit()
    one.commit()
    container.answer()
    one.spawn()
    assert (len(container.sent), one.waiting) == (2, [])  # A warm call waits for no record.
    container.exit(None, "stopped")
    assert container.id not in one.writers


def cut_off_leader(*, is_asked_again: bool = True) -> tuple[Leader, LeftContainer]:
    """Return the successor of a leader that was cut off with an unrecorded input."""
    old, _ = fencing()
    container = old.run()
    container.answer()
    call_id = old.spawn()
    rows = dict(old.rows)
    left = old.lose(container)
    old.rows, old.call_id = rows, call_id if is_asked_again else CallId("")
    old.writers = {left.id: old.writers[left.id]}
    new = Leader(old)
    assert new.writers[left.id].state == "suspended"
    return new, left


@pytest.mark.parametrize("has_returned", [False, True])
@pytest.mark.parametrize("has_third_leader", [False, True])
def test_an_unrecorded_input_that_has_run_again_is_fenced(has_returned, has_third_leader) -> None:
    one, left = cut_off_leader()
    one.run().answer()
    if has_third_leader:
        one.call_id = CallId("")
        one = Leader(one)
    one.come_back(replace(left, inputs=[]) if has_returned else left)
    assert one.scheduler.attempts.is_fenced(left.id)


@pytest.mark.parametrize(
    ("inputs_max", "has_ended", "is_fenced"), [(1, False, False), (1, True, True), (4, False, True)]
)
def test_a_long_input_does_not_shield_a_short_one_that_may_have_run_beside_or_after_it(
    inputs_max, has_ended, is_fenced
) -> None:
    old = Leader(mounts=[VolumeMount(path="/v", volume_id="vo-1")], inputs_max=inputs_max)
    left = old.lose(old.run())
    one = Leader(old)
    one.spawn()  # The old leader may have run this call without a record.
    assert not one.come_back(replace(left, answered=[left.inputs[0].token] * has_ended))
    assert one.scheduler.attempts.is_fenced(left.id) == is_fenced
    one.launcher.last.answer()
    assert one.sink.results(one.call_id) == [(0, "ok")]


def test_an_unrecorded_input_that_is_adopted_is_not_fenced() -> None:
    one, left = cut_off_leader()
    # A deposed leader may answer before its own scheduler has let go of the container.
    assert one.scheduler.writers.heard(one.writers[left.id].host_id, {}, (), others=[left.id])
    one.come_back(left)
    assert one.writers[left.id].state == "active"
    assert not one.scheduler.attempts.is_fenced(left.id)


def test_an_unrecorded_input_is_fenced_until_its_caller_is_back() -> None:
    one, left = cut_off_leader(is_asked_again=False)
    one.come_back(left)
    assert one.scheduler.attempts.is_fenced(left.id)
    one.spawn(left.inputs[0].input_id.partition(":")[0])
    assert not one.scheduler.attempts.is_fenced(left.id)


def test_an_idle_writer_stays_warm_if_nothing_was_asked_again() -> None:
    one, left = cut_off_leader(is_asked_again=False)
    one.come_back(replace(left, inputs=[]))
    assert (one.writers[left.id].state, one.launcher.last.is_told_to_end) == ("active", False)


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_suspended_writer_that_never_comes_back_is_fenced(is_removed) -> None:
    one, left = cut_off_leader()
    if is_removed:
        one.scheduler.writers.reconcile((), lambda _: True)
    else:
        one.scheduler.writers.heard(one.writers[left.id].host_id, {}, ())
    assert one.scheduler.attempts.is_fenced(left.id)
    assert left.id not in one.writers


def test_a_new_leader_fences_all_ranks_of_an_attempt_that_it_gives_up() -> None:
    old, _ = fencing()
    left = old.lose(old.run())
    old.writers["ct-rank"] = replace(old.writers[left.id], container_id="ct-rank")
    one, fences = fencing(old)
    one.wait(100)
    assert {each.container_id for each in fences} == {left.id, "ct-rank"}


def test_work_is_waited_for_as_long_as_its_host_waits_for_its_upgrade() -> None:
    one = Leader()
    left = one.lose(one.run())
    one.is_upgrading = True
    one.wait(HOUR_S)
    assert one.outcomes == ["running"]
    one.is_upgrading = False
    assert not one.come_back(left)
