"""What purging some jobs or calls would free."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.base import Record, Reply
from hostd.model.jobs import JobState

PurgedPart = Literal["all", "files", "earlier_attempts"]
"""The whole job, only the files of all its attempts, or only those of its earlier attempts."""


class PurgeableJob(Reply, frozen=True, kw_only=True):
    """A job, or one task, with the size of what a purge would delete of it."""

    id: str
    name: str
    owner: str
    state: JobState
    ended_at_us: int
    size_bytes: int
    """This includes content that something else has too."""


class PurgePreview(Reply, frozen=True, kw_only=True):
    """The jobs that a selection means, with the oldest first."""

    items: list[PurgeableJob]
    freed_bytes: int
    """One copy of the content that nothing else of their owners has."""
    spared: int
    """So many further jobs match, but they are kept, or a queued job depends on them."""
    next_after: int | None = None
    """If further jobs may match, this is the value of ``after`` that selects among those."""


class CallPurge(Record, frozen=True, kw_only=True):
    """Delete the results and artifacts of a person's ended calls."""

    calls: Annotated[list[str], Meta(max_length=10_000)] = []
    """Whole ids. An empty list means all calls."""
    older_than_s: Annotated[float, Meta(ge=0, le=1e10)] = 0
    owner: str = ""
    """Empty means whoever asks."""
    dry_run: bool = False


class PurgeableCall(Reply, frozen=True, kw_only=True):
    """A call with the size of its results and artifacts."""

    id: str
    function: str
    """It is empty for a call that is not durable."""
    ended_at_us: int
    size_bytes: int


class PurgedCalls(Reply, frozen=True, kw_only=True):
    """The calls that a purge means."""

    items: list[PurgeableCall]
    """The largest thousand."""
    total: int
    size_bytes: int
