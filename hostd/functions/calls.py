"""Calls and their inputs: what is known of each, and what an outcome means for it. Pure.

A call is open from ``open_call`` to its one ``done``. Its inputs are numbered as they come. An
input is answered at most once: the first outcome that is not tried again is delivered, whatever
comes later (a late result, the exit of its container) finds it answered and is dropped.

    QUEUED -> RUNNING -> ANSWERED
      ^          |  \\
      |          v    -> DROPPED      the call ended before the input did
      +------ DELAYED                 a retry waits for its time
      +------ COMMITTING              it has returned, and its answer waits for a commit
      +------ ABSENT                  it may still run on a host that is silent (``attempts``)
      +------ PAUSED                  out of the line until its caller takes results (``credit``)

What is tried again:
- ``raised`` and timed out, and the container died under it: by the function's ``retries``, with
  back-off, while nothing of a generator was delivered.
- lost, since we ended its container for another reason (an operator, a neighbour's timeout): at
  once, not counted, at most ``LOSSES_MAX`` times.
- preempted: at once, not counted, however often.
- ``failed`` (a result that cannot be pickled, …): never, it would fail again.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Literal

from hostd.ids import AppId, CallId, FunctionId
from hostd.model import Retries
from hostd.shared.backoff import backoff_s

if TYPE_CHECKING:
    from hostd.functions.container import Container
    from hostd.functions.dispatch import Pool
    from hostd.functions.nesting import Parent
    from hostd.functions.ports import CallSink
    from hostd.scheduler.timers import Timer

LOSSES_MAX = 8
"""Times that one input may lose its container through no fault of its own (Modal's figure)."""


OPEN, RUNNING, SUCCEEDED, FAILED = b"qrsf"


class InputPhase(StrEnum):
    """Where an input is."""

    QUEUED = "queued"
    RUNNING = "running"
    COMMITTING = "committing"
    DELAYED = "delayed"
    ABSENT = "absent"
    PAUSED = "paused"
    ANSWERED = "answered"
    DROPPED = "dropped"


PageRole = Literal["", "opening", "part", "stream", "socket"]
"""What a browser's web request is to its page: the opening or reloading of it, an ordinary part of
it, its stream of events, or its WebSocket. It is empty for all other calls."""


class CallState(StrEnum):
    """What the API says of a call; the first two are open."""

    QUEUED = "queued"
    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"


class Cause(StrEnum):
    """Why an input did not succeed."""

    RAISED = "raised"
    TIMED_OUT = "timed_out"
    DIED = "died"
    LOST = "lost"
    PREEMPTED = "preempted"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Again:
    """Run the input again after the delay; 0: at once, before those that wait."""

    delay_s: float


@dataclass(frozen=True, slots=True)
class Final:
    """Deliver the outcome."""


class Input:
    """One input. Changed only by the scheduler, between two awaits."""

    __slots__ = (
        "absence",
        "attempts",
        "batch_size",
        "call",
        "container",
        "failed_in",
        "failures",
        "floors",
        "index",
        "is_tracked",
        "losses",
        "number",
        "paused_at_us",
        "paused_us",
        "payload",
        "phase",
        "queued_us",
        "retry_at_us",
        "spent_us",
        "timer",
        "token",
        "yielded",
    )

    def __init__(
        self, call: Call, index: int, payload: bytes, now_us: int, number: int | None = None
    ) -> None:
        self.call = call
        self.index = index
        """In this call, as its sink is told."""
        self.number = index if number is None else number
        """In the call as its caller began it, perhaps with an earlier scheduler."""
        self.payload = payload
        self.queued_us = now_us
        """When it arrived; retries do not change it."""
        self.phase = InputPhase.QUEUED
        self.container: Container | None = None
        self.token = 0
        """Names the attempt that runs; 0: none."""
        self.floors: dict[str, int] | None = None
        """The newest version of each of its function's volumes when it arrived."""
        self.failures = 0
        self.failed_in = ""
        """The container in which it has failed last, which its retry avoids."""
        self.batch_size = 0
        """The input has last run in a batch of this size."""
        self.losses = 0
        self.yielded = call.yielded_before
        """How many of its values were delivered. After the first, it must not run again."""
        self.timer: Timer | None = None
        self.retry_at_us = 0
        self.is_tracked = False
        """Its next attempt may have to be recorded when it begins."""
        self.attempts = 0
        """Recorded ones that have ended."""
        self.spent_us = 0
        """In attempts without success, and in the pauses after them."""
        self.absence = ""
        """While its host is silent: a sentence that says so."""
        self.paused_at_us: int | None = None
        """Its generator has waited since this time for the caller to take values."""
        self.paused_us = 0
        """How long its earlier pauses took."""

    def set_paused(self, now_us: int, *, is_paused: bool) -> None:
        """Note that its generator is paused, or goes on."""
        self.paused_us = self.paused_for_us(now_us)
        self.paused_at_us = now_us if is_paused else None

    def paused_for_us(self, now_us: int) -> int:
        """Return how long its generator was paused in all, which counts toward no timeout."""
        return self.paused_us + (0 if self.paused_at_us is None else now_us - self.paused_at_us)

    def wait_for_host(self, container_id: str) -> None:
        """Stay out of the line: it may run in this container; empty: nobody knows where."""
        self.phase = InputPhase.ABSENT
        self.call.pool.line.absent[self] = container_id
        if container_id:
            self.call.state = CallState.RUNNING

    def stop_waiting(self) -> None:
        """Undo ``wait_for_host``; the caller gives it its next phase."""
        del self.call.pool.line.absent[self]
        self.absence = ""

    @property
    def id(self) -> str:
        """As its code knows it; the same for every attempt, with whatever scheduler."""
        return f"{self.call.origin}:{self.number}"

    def verdict(self, cause: Cause, retries: Retries) -> Again | Final:
        """Whether it runs again; counts the attempt."""
        if cause is Cause.PREEMPTED:
            return Final() if self.yielded else Again(0.0)
        if cause is Cause.LOST:
            self.losses += 1
            return Again(0.0) if self.losses <= LOSSES_MAX and not self.yielded else Final()
        self.failures += 1
        if cause is Cause.FAILED or self.yielded or self.failures > retries.max_retries:
            return Final()
        return Again(retry_delay_s(retries, self.failures))


def may_retry(retries: Retries, kinds: frozenset[str]) -> bool:
    """Whether the policy wants another attempt after an exception of these classes."""
    if not kinds.isdisjoint(retries.no_retry_for):
        return False
    return not retries.retry_for or not kinds.isdisjoint(retries.retry_for)


def retry_delay_s(retries: Retries, failures: int) -> float:
    """How long to wait after the n-th failure: initial x coefficient^(n-1), at most the maximum."""
    assert failures >= 1, failures
    first_s, factor = retries.initial_delay_s, retries.backoff_coefficient
    return backoff_s(failures, first_s, retries.max_delay_s, factor=factor)


class Call:
    """One call of a function. Changed only by the scheduler, between two awaits."""

    __slots__ = (
        "app_id",
        "argument_bytes",
        "begun_us",
        "bytes_held",
        "caller",
        "container_id",
        "created_at_us",
        "depth",
        "done",
        "dropped",
        "ended_us",
        "error",
        "failed",
        "failed_at_us",
        "failed_input",
        "floors",
        "function_id",
        "function_name",
        "id",
        "inputs",
        "is_awaited",
        "is_durable",
        "is_last",
        "is_paused",
        "is_probe",
        "is_tracked",
        "kind",
        "made_by",
        "method",
        "on_begun",
        "origin",
        "outcomes",
        "owner",
        "page",
        "parent",
        "person",
        "phases_us",
        "pool",
        "session",
        "sink",
        "start",
        "state",
        "total",
        "version",
        "yielded_before",
    )

    def __init__(  # noqa: PLR0915 - one line for each field
        self,
        call_id: CallId,
        kind: str,
        pool: Pool,
        sink: CallSink,
        *,
        at_us: int,
        now_us: int,
        parent: Parent | None = None,
        method: str = "",
    ) -> None:
        self.id = call_id
        self.origin: str = call_id
        """The id under which its caller began it."""
        self.yielded_before = 0
        """How many values of its generator were delivered under that id."""
        self.floors: dict[str, int] | None = None
        """The versions of volumes that all its inputs need, if they come from a list."""
        self.is_durable = False
        """It is in the store, and so will its results be."""
        self.is_awaited = False
        """It is durable, but its caller has asked for the result at once, as ``remote`` does."""
        self.is_tracked = pool.is_exclusive
        """Durable or exclusive: attempts that may run long are recorded before they start."""
        self.session = ""
        """Of a web request; see ``affinity``."""
        self.page: PageRole = ""
        self.person = ""
        """Who asks a served model. The calls of one person share a turn in the line."""
        self.caller = ""
        """The container of a job or function from which a served model is asked."""
        self.is_probe = False
        """hostd itself has made it; see ``models/probes.py``."""
        self.kind = kind
        self.pool = pool
        self.sink = sink
        self.parent = parent
        """Of a nested call: the input whose code made it."""
        self.made_by = parent.input_id if parent is not None else ""
        """The id of that input, or of the call that has spawned this one."""
        self.owner: str = parent.owner if parent is not None else pool.owner
        self.depth = parent.depth + 1 if parent is not None else 0
        self.version = 0
        """The version of a deployed app on which its run has begun, and which it keeps."""
        self.on_begun: Callable[[int], None] | None = None
        """Is told that version before the first input starts."""
        self.app_id: AppId = pool.function.app_id
        self.function_id: FunctionId = pool.function.id
        self.method = method
        """Of a class."""
        name = pool.function.spec.name
        self.function_name: str = f"{name}.{method}" if method else name
        self.created_at_us = at_us
        """Wall clock; the other times are monotonic."""
        self.begun_us = now_us
        self.ended_us = 0
        self.state = CallState.QUEUED
        self.inputs: dict[int, Input] = {}
        """Those that are not answered, by their number, in order."""
        self.outcomes = bytearray()
        """One byte for each input: how it ended, or that it did not."""
        self.total = 0
        self.done = 0
        """Answered, in whatever way."""
        self.failed = 0
        self.dropped = 0
        """Inputs that were cancelled without an answer, because an earlier one had failed."""
        self.bytes_held = 0
        """The arguments of the unanswered inputs."""
        self.argument_bytes = 0
        """The mean size of the inputs that came last."""
        self.is_paused = False
        """Its caller has not taken enough of its results; see ``credit``."""
        self.is_last = False
        """No more inputs will come."""
        self.phases_us: dict[str, int] = {}
        self.start: str | None = None
        self.container_id: str | None = None
        self.error: dict[str, object] | None = None
        self.failed_at_us: int | None = None
        self.failed_input: int | None = None

    @property
    def is_open(self) -> bool:
        """Whether ``done`` is still to come."""
        return self.state is CallState.QUEUED or self.state is CallState.RUNNING

    def begin_on(self, version: int) -> None:
        """Bind a call that has no version yet to the one that runs its first input."""
        self.version = version
        if version and self.on_begun is not None:
            self.on_begun(version)

    def add(
        self,
        payload: bytes,
        now_us: int,
        number: int | None = None,
        floors: dict[str, int] | None = None,
    ) -> Input:
        """Take one more input."""
        assert self.is_open, self.id
        entry = Input(self, self.total, payload, now_us, number)
        entry.is_tracked, entry.floors = self.is_tracked, floors
        self.inputs[self.total] = entry
        self.outcomes.append(OPEN)
        self.total += 1
        return entry

    def answered(self, entry: Input, *, is_failure: bool) -> None:
        """Note that an input has its answer."""
        removed = self.inputs.pop(entry.index, None)
        assert removed is entry, f"{self.id}:{entry.index} was answered twice"
        entry.phase = InputPhase.ANSWERED
        entry.payload = b""
        self.done += 1
        self.failed += is_failure
        self.outcomes[entry.index] = FAILED if is_failure else SUCCEEDED

    def states(self) -> bytes:
        """How each input is now, one byte for each."""
        now = bytearray(self.outcomes)
        for entry in self.inputs.values():
            if entry.phase in (InputPhase.RUNNING, InputPhase.ABSENT):
                now[entry.index] = RUNNING
        return bytes(now)

    @property
    def is_complete(self) -> bool:
        """Whether every input is answered and no more will come."""
        return self.is_last and not self.inputs

    def ended(self, state: CallState, now_us: int) -> None:
        """Close it; ``done`` is sent by the caller."""
        assert self.is_open, f"{self.id} ended twice"
        assert state not in (CallState.QUEUED, CallState.RUNNING), state
        self.state = state
        self.ended_us = now_us
        self.inputs = {}

    def check(self) -> None:
        """Assert what must and must not hold at any time."""
        assert self.failed <= self.done <= self.total, self.id
        if not self.is_open:
            assert not self.inputs, self.id
            return
        assert self.done + self.dropped + len(self.inputs) == self.total, self.id
        assert not self.is_complete, f"{self.id} is complete and open"
        for index, entry in self.inputs.items():
            assert entry.index == index, (self.id, index)
            assert entry.call is self, self.id
            is_running = entry.phase is InputPhase.RUNNING
            assert is_running == (entry.token != 0), (self.id, index, entry.phase)
            assert is_running == (entry.container is not None), (self.id, index)
            assert (entry.phase is InputPhase.DELAYED) == (entry.timer is not None), (
                self.id,
                index,
            )
            assert entry.phase not in (InputPhase.ANSWERED, InputPhase.DROPPED)
            assert (entry.phase is InputPhase.ABSENT) == (entry in self.pool.line.absent), self.id
