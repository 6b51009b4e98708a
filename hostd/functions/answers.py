"""How an outcome reaches its caller: delivered, tried again, or overtaken by the end of the call.

An input has one answer and a call one ``done``; both are enforced by ``calls.Call``, whose state is
changed before any sink is called. A sink may therefore call the scheduler back.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Sequence

import msgspec
from msgspec.structs import replace

from hostd.clock import Clock
from hostd.errors import CancelledError, DaemonStoppedError, Error, to_problem
from hostd.functions import explain
from hostd.functions.calls import Again, Call, CallState, Cause, Input, InputPhase, may_retry
from hostd.functions.dispatch import Pool
from hostd.functions.failures import raised_problem
from hostd.functions.ports import LogWriter
from hostd.functions.views import call_info
from hostd.ids import CallId
from hostd.model import CallInfo, OutputStatus
from hostd.scheduler.timers import Timers
from hostd.store import History

RECENT_MAX = 1_000
"""Ended calls that are kept in memory beside the history, for those who ask at once."""
OUTCOMES_MAX = 200
"""Ended maps of which is known how each input ended; the largest have a million."""
ERROR_TEXT_MAX = 4_096
"""Of an error in a call's record; the caller gets the whole."""


class Answers:
    """The open calls, and those that ended lately."""

    def __init__(
        self,
        *,
        clock: Clock,
        timers: Timers,
        history: History | None,
        logs: LogWriter | None,
        pump: Callable[[Pool], None],
        ended: Callable[[Call], None],
    ) -> None:
        self._clock = clock
        self._timers = timers
        self._history = history
        self._logs = logs
        self._pump = pump
        self._ended = ended
        self.calls: dict[CallId, Call] = {}
        self.recent: OrderedDict[CallId, CallInfo] = OrderedDict()
        self.outcomes: OrderedDict[CallId, bytes] = OrderedDict()
        """Of the last maps: how each input ended."""
        self._recorded_open: set[CallId] = set()
        self.inputs_done = 0
        self.calls_done = 0
        self.retries = 0
        self.bytes_held = 0
        """Arguments of all inputs that are not answered."""
        self.bytes_held_by: Counter[str] = Counter()
        """The same for each owner."""
        self.durable_bytes_held: Counter[tuple[str, str]] = Counter()
        """The same for the durable calls of each owner and function."""

    def hold(self, call: Call, size: int) -> None:
        """Count arguments of a call that are in memory; a negative size gives them back."""
        self.bytes_held += size
        self.bytes_held_by[call.owner] += size
        call.bytes_held += size
        if call.is_durable:
            key = call.owner, call.function_id
            self.durable_bytes_held[key] += size
            if not self.durable_bytes_held[key]:
                del self.durable_bytes_held[key]

    def open(self, call: Call) -> None:
        """Begin a call."""
        assert call.id not in self.calls, call.id
        self.calls[call.id] = call
        if self._logs is not None:
            self._logs.begin(call.id, call.app_id)
            if call.made_by:
                self._logs.note_nested(call.id, call.origin, call.made_by.partition(":")[0])

    def find_input(self, input_id: str) -> Input | None:
        """An input without an answer, if an open call has it. O(calls): for rare questions."""
        origin = input_id.rpartition(":")[0]
        found = (
            entry
            for call in self.calls.values()
            if call.origin == origin
            for entry in call.inputs.values()
            if entry.id == input_id
        )
        return next(found, None)

    # --- outcomes ------------------------------------------------------------------------------

    def deliver(
        self, entry: Input, status: OutputStatus, fields: Sequence[bytes], *, is_failure: bool
    ) -> None:
        """Hand the one answer of an input to its caller."""
        call = entry.call
        self.hold(call, -len(entry.payload))
        call.answered(entry, is_failure=is_failure)
        self.inputs_done += 1
        call.sink.outputs(call.id, entry.index, status, fields)
        # The sink may have ended the call from inside.
        if call.is_complete and call.is_open:
            self.end(call, None)

    def refuse(self, entry: Input, error: Error) -> None:
        """Answer an input with an error of ours."""
        problem = to_problem(error)
        self._note_error(entry.call, problem, entry)
        self.deliver(entry, "failed", (msgspec.json.encode(problem),), is_failure=True)

    def failed(self, entry: Input, fields: Sequence[bytes]) -> None:
        """The runner could not run it or not send its result; it would be the same again."""
        self._note_error(entry.call, msgspec.json.decode(fields[0], type=dict[str, object]), entry)
        self.deliver(entry, "failed", fields, is_failure=True)

    def did_not_succeed(self, entry: Input, cause: Cause, error: Error) -> None:
        """An attempt ended without a result: try again, or answer with the error."""
        if not self._tries_again(entry, cause):
            self.refuse(entry, error)

    def raised(self, entry: Input, fields: Sequence[bytes]) -> None:
        """The user's function raised: try again, or answer with its exception."""
        kind, *others = fields[0].decode(errors="replace").split("\0")
        policy = entry.call.pool.function.spec.retries
        if may_retry(policy, frozenset((kind, *others))) and self._tries_again(entry, Cause.RAISED):
            return
        fields = (kind.encode(), *fields[1:])
        if entry.call.error is None:
            self._note_error(entry.call, raised_problem(fields, detail_chars=ERROR_TEXT_MAX), entry)
        self.deliver(entry, "raised", fields, is_failure=True)

    def _tries_again(self, entry: Input, cause: Cause) -> bool:
        pool = entry.call.pool
        verdict = entry.verdict(cause, pool.function.spec.retries)
        if not isinstance(verdict, Again):
            return False
        self.retries += 1
        if cause in (Cause.LOST, Cause.PREEMPTED):
            pool.line.append_first(entry)
        elif verdict.delay_s > 0:
            self._delay(entry, verdict.delay_s)
        else:
            pool.line.append(entry)
        return True

    def _delay(self, entry: Input, delay_s: float) -> None:
        def queue() -> None:
            entry.timer = None
            pool = entry.call.pool  # Not the one from before: a new version may have come.
            pool.line.append(entry)
            self._pump(pool)

        entry.phase = InputPhase.DELAYED
        entry.spent_us += round(delay_s * 1e6)
        entry.retry_at_us = self._clock.monotonic_us() + round(delay_s * 1e6)
        entry.timer = self._timers.call_later(delay_s, queue)

    def _note_error(
        self, call: Call, problem: dict[str, object], entry: Input | None = None
    ) -> None:
        """Keep the first error of a call for its record."""
        if call.error is None:
            detail = str(problem.get("detail", ""))[:ERROR_TEXT_MAX]
            call.error = {**problem, "detail": detail}
            call.failed_at_us = call.created_at_us + self._clock.monotonic_us() - call.begun_us
            call.failed_input = None if entry is None else entry.number

    # --- ends ----------------------------------------------------------------------------------

    def end(self, call: Call, error: Error | None) -> list[Input]:
        """End a call and tell its caller.

        Args:
            call: an open one.
            error: why it ends before its inputs do; None: they are all answered.

        Returns:
            The inputs that were running: their containers still work on them.
        """
        running = self._let_go(call, call.inputs.values())
        problem = to_problem(error) if error is not None else None
        if problem is not None:
            self._note_error(call, problem)
        call.ended(_final_state(call, error), self._clock.monotonic_us())
        self.calls_done += 1
        del self.calls[call.id]
        if call.parent is not None:
            self._ended(call)
        self._record(call)
        if self._logs is not None:
            self._logs.end(call.id)
        call.sink.done(call.id, problem, call.phases_us, call.start)
        return running

    def drop(self, call: Call, entries: Sequence[Input]) -> list[Input]:
        """Take inputs out of an open call without an answer, and return those that were running."""
        for entry in entries:
            del call.inputs[entry.index]
        call.dropped += len(entries)
        return self._let_go(call, entries)

    def _let_go(self, call: Call, entries: Iterable[Input]) -> list[Input]:
        running = []
        for entry in entries:
            if entry.phase is InputPhase.QUEUED:
                call.pool.line.drop(entry)
            elif entry.phase is InputPhase.RUNNING:
                running.append(entry)
            elif entry.timer is not None:
                entry.timer.cancel()
                entry.timer = None
            entry.phase = InputPhase.DROPPED
            self.hold(call, -len(entry.payload))
            entry.payload = b""
        return running

    def record_open_nested_calls(self) -> None:
        """Record each open nested call once, as it would have to be shown if the daemon died now.

        Without a record, nobody could tell afterwards to which run its lines belong, or who may
        read them. While a call is open this record is not shown, and its end replaces it.
        """
        if self._history is None:
            return
        nested = {key for key, call in self.calls.items() if call.parent is not None}
        for call_id in nested - self._recorded_open:
            error = DaemonStoppedError("hostd was killed, or its host lost, while the call ran")
            record = replace(
                call_info(self.calls[call_id], why=error.text),
                state="failed",
                finished_at_us=self._clock.wall_us(),
                error=to_problem(error),
            )
            self._history.record_call(record)
        self._recorded_open = nested

    def _record(self, call: Call) -> None:
        info = call_info(call, why=explain.ended_call(call))
        self.recent[call.id] = info
        if len(self.recent) > RECENT_MAX:
            self.recent.popitem(last=False)
        if call.total > 1:
            self.outcomes[call.id] = bytes(call.outcomes)
            if len(self.outcomes) > OUTCOMES_MAX:
                self.outcomes.popitem(last=False)
        if self._history is not None:
            self._history.record_call(info)


def _final_state(call: Call, error: Error | None) -> CallState:
    if isinstance(error, CancelledError):
        return CallState.CANCELLED
    return CallState.FAILED if error is not None or call.failed else CallState.SUCCEEDED
