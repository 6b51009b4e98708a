"""What the ends of a gang's ranks mean for its attempt. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from hostd.jobs.error_line import tells_of_lost_peer
from hostd.jobs.hidden_crashes import crash_warning
from hostd.model.gangs import GangEnd
from hostd.store.work.job_records import JobAttemptRow

_CAUSES = ("lost", "interrupted", "requeued", "out_of_memory", "timed_out", "failed")
"""Ends in the order in which one explains the next: the peers of a lost rank fail."""


def ends_gang(rank: JobAttemptRow, ends_with: GangEnd) -> bool:
    """Whether the others are stopped after this rank's end."""
    return rank.outcome != "succeeded" or (ends_with == "rank0" and rank.rank == 0)


def end_of_gang(ranks: Sequence[JobAttemptRow], ends_with: GangEnd) -> JobAttemptRow:
    """The end of an attempt whose ranks, which are in their order, have all ended."""
    first = ranks[0]
    deciding = [
        e for e in ranks if ends_with == "all" or e is first or e.outcome == "out_of_memory"
    ]
    if all(each.outcome == "succeeded" for each in deciding):
        crashed = [e for e in ranks if e.outcome == "succeeded" and crash_warning(e.reason)]
        if crashed and len(ranks) > 1:
            cause = min(crashed, key=lambda each: _remoteness(each, ends_with))
            return replace(first, reason=f"{cause.reason} (rank {cause.rank})")
        return first
    ordered = [each for each in ranks if each.stop not in (None, "stopped")]
    order = min(ordered, key=lambda each: each.stop != "cancelled", default=None)
    if order is not None and order.stop is not None:
        # A rank whose peer had the signal first fails by itself.
        late = next((each for each in ranks if each.outcome == "timed_out"), None)
        end = late or replace(order, outcome=order.stop, reason=order.stop_reason)
        return replace(end, stop=order.stop, stop_reason=order.stop_reason)
    cause = min(ranks, key=lambda each: _remoteness(each, ends_with))
    is_named = len(ranks) > 1 and cause.outcome != "timed_out"
    return replace(
        cause,
        stop=None,
        reason=f"{cause.reason} (rank {cause.rank})" if is_named else cause.reason,
    )


def _remoteness(rank: JobAttemptRow, ends_with: GangEnd) -> tuple[int, bool, bool, int]:
    """Least for the end that has caused the others."""
    is_waiter = rank.outcome == "interrupted" and not rank.began_at_us  # Its peer did not come.
    is_cause = rank.outcome in _CAUSES and not is_waiter
    level = _CAUSES.index(rank.outcome) if is_cause else len(_CAUSES) + (not is_waiter)
    is_helper = ends_with == "rank0" and rank.rank > 0 and is_cause
    return level, tells_of_lost_peer(rank.reason), is_helper, rank.ended_at_us
