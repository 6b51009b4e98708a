"""Schedules of functions, and what came of them."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.base import Record, Reply


class Schedule(Record, frozen=True, kw_only=True):
    """When a function of a deployed app runs by itself: by a cron expression or every so often."""

    cron: Annotated[str, Meta(min_length=1, max_length=256)] | None = None
    """Five fields, as in Debian's cron; None: by the period."""
    timezone: Annotated[str, Meta(min_length=1, max_length=64)] = "UTC"
    """Of the cron expression; a name of the IANA database."""
    months: Annotated[int, Meta(ge=0, le=1_200)] = 0
    """Of the period; the last day of a month stands for those that it does not have."""
    seconds: Annotated[float, Meta(ge=0, le=3_200_000_000)] = 0
    """Of the period, beside its months."""
    overlap: Literal["skip", "allow", "replace"] = "skip"
    """When the call before still runs: leave this one out, run both, or cancel the old one."""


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
    is_failing: bool = False
    """The last of its calls that ran to an end has failed."""
    owner: str = ""
    """The owner of its job or app."""


class StartedRun(Reply, frozen=True, kw_only=True):
    """The run of a schedule that somebody has started by hand."""

    id: str
    kind: Literal["call", "job"]


class FireInfo(Reply, frozen=True, kw_only=True):
    """One time at which a schedule was due."""

    id: str
    """The call that it began; empty when it began none."""
    due_at_us: int
    at_us: int
    outcome: Literal["started", "skipped", "by hand"]
    state: Literal["running", "succeeded", "failed", "cancelled"] | None = None
    """Of its call; None when it began none, or the call is forgotten."""
    error: str = ""
    """Of a call that has failed: the first line."""
