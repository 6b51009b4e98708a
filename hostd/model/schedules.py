"""Schedules of functions, and what came of them."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.base import Record, Reply
from hostd.shared.limits import CRON_CHARS_MAX

RunState = Literal[
    "waiting", "running", "succeeded", "failed", "cancelled", "skipped", "missed", "unknown"
]
"""``unknown`` is the state of a run whose call or job was deleted before its outcome was kept."""
Cause = Literal["schedule", "hand", "backfill"]
Health = Literal["ok", "late", "failing"]
PARALLEL_MAX = 256


class Schedule(Record, frozen=True, kw_only=True):
    """When a function of a deployed app runs by itself: by a cron expression or every so often."""

    cron: Annotated[str, Meta(min_length=1, max_length=CRON_CHARS_MAX)] | None = None
    """Five fields, as in Debian's cron; None: by the period."""
    timezone: Annotated[str, Meta(min_length=1, max_length=64)] = "UTC"
    """Of the cron expression; a name of the IANA database."""
    months: Annotated[int, Meta(ge=0, le=1_200)] = 0
    """Of the period; the last day of a month stands for those that it does not have."""
    seconds: Annotated[float, Meta(ge=0, le=3_200_000_000)] = 0
    """Of the period, beside its months."""
    overlap: Literal["skip", "allow", "replace"] = "skip"
    """When the call before still runs: leave this one out, run both, or cancel the old one."""
    due_parameter: Annotated[str, Meta(max_length=256)] = ""
    """The function's parameter that gets the due time; empty if it has none."""
    due_as_date: bool = False
    """That parameter gets only the date of the due time."""

    @property
    def timing(self) -> tuple[object, ...]:
        """The fields that decide when it is due."""
        return self.cron and self.cron.split(), self.timezone, self.months, self.seconds


class ScheduleInfo(Reply, frozen=True, kw_only=True):
    """A schedule as the API shows it."""

    id: str
    """Of the function, or of the job that is the template."""
    function: str
    """``app.function``, or the name of the job."""
    app_id: str
    environment: str
    schedule: Schedule
    is_paused: bool
    next_at_us: int | None
    """None while it is paused."""
    last_call_id: str | None
    state: Health = "ok"
    """``failing`` if a run has failed or its function crashes, and ``late`` if a run was skipped,
    was missed or has not started. A pause does not change it."""
    owner: str = ""
    """The owner of its job or app."""


class StartedRun(Reply, frozen=True, kw_only=True):
    """The run of a schedule that somebody has started by hand."""

    id: str
    kind: Literal["call", "job"]


class ScheduleRun(Reply, frozen=True, kw_only=True):
    """One due time of a schedule, with the outcome of its last attempt."""

    id: str
    """The call or job of that attempt; empty if it has none."""
    due_at_us: int
    due: str
    """The due time in the schedule's time zone, in the format of ISO 8601."""
    at_us: int
    """When the attempt was asked for."""
    state: RunState
    cause: Cause
    attempts: int
    reason: str = ""
    """Why it has not succeeded, in one line."""


class ScheduleDay(Reply, frozen=True, kw_only=True):
    """One day of a schedule's calendar."""

    date: str
    counts: dict[str, int]
    """The number of its due times in each state."""


class Backfill(Record, frozen=True, kw_only=True):
    """Run the due times of a range, which includes both its ends.

    An end is a date or a time in the format of ISO 8601. Without an offset, it is in the schedule's
    time zone.
    """

    first: Annotated[str, Meta(max_length=64)] = ""
    """Empty means the creation of the schedule."""
    last: Annotated[str, Meta(max_length=64)] = ""
    """Empty means now."""
    skip_succeeded: bool = False
    parallel: Annotated[int, Meta(ge=1, le=PARALLEL_MAX)] | None = None
    """How many runs may be open at once. By default, runs overlap only if the schedule's do."""


class QueuedBackfill(Reply, frozen=True, kw_only=True):
    """The due times that a backfill runs, the oldest first."""

    due_at_us: list[int]
    at_us: list[int]
    """For each of them, when its run was asked for. One that was open already is not repeated."""
    parallel: int
    passes_due_time: bool
    """False if the function has no parameter that gets the due time."""
