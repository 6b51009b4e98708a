"""A run is a call with all calls that are nested in it. This module sums a run up in a few rows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from hostd.errors import CancelledError
from hostd.model import CallInfo
from hostd.model.calls import CallRun, CallState, RunFailure, RunRow

SEPARATE_CALLS_MAX: Final = 3
"""More calls of one function below one row share a row."""
ROWS_MAX: Final = 200
RUN_CALLS_MAX: Final = 100_000
"""The summary and the log of a run cover so many of its calls."""
_STATES: Final[tuple[CallState, ...]] = ("running", "queued", "failed", "cancelled", "succeeded")
"""A row of several calls has the first of these states that any of them has."""


def origin_of(call: CallInfo) -> str:
    """Return the id by which a call's code knows it, and by which its nested calls name it.

    A call that is not durable goes on under a new id when its caller has lost the leader.
    """
    return call.origin or call.id


def parent_of(call: CallInfo) -> str:
    """Return the ``origin_of`` the call whose code has made this one."""
    return call.parent.partition(":")[0]


@dataclass
class Run:
    """A call and the calls that are nested in it, at any depth."""

    root: CallInfo
    children: dict[str, list[CallInfo]] = field(default_factory=dict)
    """Maps ``origin_of`` a call to the calls that it has made, in the order of their beginnings."""
    interrupted: list[CallInfo] = field(default_factory=list)
    """These calls have ended with a leader, and have gone on as others of the run."""
    is_truncated: bool = False

    def calls(self) -> list[CallInfo]:
        """Return the root and its nested calls, without the interrupted ones."""
        return [self.root, *(call for made in self.children.values() for call in made)]

    def made_by(self, call: CallInfo) -> list[CallInfo]:
        """Return the calls that the code of one call has made."""
        return self.children.get(origin_of(call), [])


def summary_of(run: Run, *, may_see: Callable[[CallInfo], bool], now_us: int) -> CallRun:
    """Return the rows of a run and its first failure, with its error only if ``may_see`` allows."""
    rows = list(islice(_rows(run, [run.root], 0), ROWS_MAX + 1))
    first = min(filter(_has_failed, run.calls()), key=_failed_at_us, default=None)
    failure = None
    if first is not None:
        failure = RunFailure(
            call_id=first.id,
            function=first.function,
            input=first.failed_input if first.kind == "map" else None,
            at_us=_failed_at_us(first),
            error=first.error if may_see(first) else None,
        )
    return CallRun(
        id=run.root.id,
        rows=rows[:ROWS_MAX],
        first_failure=failure,
        until_us=max(each.finished_at_us or now_us for each in rows),
        is_truncated=run.is_truncated or len(rows) > ROWS_MAX,
    )


def _has_failed(call: CallInfo) -> bool:
    """A map counts from its first failed input on, also while it runs or if it is cancelled."""
    is_cancelled = call.error is not None and call.error.get("code") == CancelledError.code
    return call.state == "failed" or (call.inputs_failed > 0 and not is_cancelled)


def _failed_at_us(call: CallInfo) -> int:
    return call.failed_at_us or call.finished_at_us or call.created_at_us


def _state_of(call: CallInfo) -> CallState:
    """A caller cancels the rest of a map when an input has failed. That map counts as failed."""
    return "failed" if call.state == "cancelled" and _has_failed(call) else call.state


def _rows(run: Run, calls: Sequence[CallInfo], depth: int) -> Iterator[RunRow]:
    """Yield the row that some calls of one function share, and the rows below it."""
    yield _row(calls, depth)
    made = [child for call in calls for child in run.made_by(call)]
    made.sort(key=lambda each: each.created_at_us)
    counts = Counter((each.app_id, each.function) for each in made)
    groups: dict[object, list[CallInfo]] = {}
    for each in made:
        function = each.app_id, each.function
        is_shared = len(calls) > 1 or counts[function] > SEPARATE_CALLS_MAX
        groups.setdefault(function if is_shared else each.id, []).append(each)
    for group in groups.values():
        yield from _rows(run, group, depth + 1)


def _row(calls: Sequence[CallInfo], depth: int) -> RunRow:
    states = set(map(_state_of, calls))
    is_open = bool(states & {"running", "queued"})
    return RunRow(
        call_id=min(filter(_has_failed, calls), key=_failed_at_us, default=calls[0]).id,
        function=calls[0].function,
        depth=depth,
        calls=len(calls),
        state=next(each for each in _STATES if each in states),
        created_at_us=calls[0].created_at_us,
        finished_at_us=None if is_open else max(each.finished_at_us or 0 for each in calls),
        inputs_total=sum(each.inputs_total for each in calls),
        inputs_done=sum(each.inputs_done for each in calls),
        inputs_failed=sum(each.inputs_failed for each in calls),
    )
