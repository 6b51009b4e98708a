"""What work has held and used: in sums by user, group and week, and as the curves of a job."""

from __future__ import annotations

from hostd.model.base import Reply


class UsageRow(Reply, frozen=True, kw_only=True):
    """Hours of one combination of keys; a key that was not asked for is None."""

    id: str
    """The keys, joined by ``/``."""
    user: str | None = None
    """Empty: work that is everybody's."""
    group: str | None = None
    """That the user was in at the time; empty: none."""
    week: str | None = None
    """Its Monday, as ``2026-03-02``."""
    kind: str | None = None
    gpu_hours_held: float
    gpu_hours_used: float
    """Held, times how busy the driver says that they were."""
    core_hours_held: float
    """Cores that were asked for, times the hours."""
    core_hours_used: float
    """Processor time. Work that asks for no cores holds none, and uses some."""


class UsageReport(Reply, frozen=True, kw_only=True):
    """Usage in a period of whole days (UTC): the latest week first, then the most GPU-hours."""

    since: str
    until: str
    """The last day that counts."""
    by: list[str]
    items: list[UsageRow]
    total: UsageRow
    next_cursor: str | None = None


class AttemptCurves(Reply, frozen=True, kw_only=True):
    """One attempt of a job, column by column; a value is of the time since the one before."""

    container_id: str
    index: int | None
    """In the array."""
    number: int
    rank: int | None = None
    at_us: list[int]
    cpu: list[float]
    """Busy cores."""
    memory_bytes: list[int]
    """The most, cached files included."""
    gpu_pct: list[float | None]
    """How busy its GPUs were, in the mean; None: it has none, or the driver does not tell."""
    gpu_memory_bytes: list[int | None]
    """The most, of all its GPUs together."""
