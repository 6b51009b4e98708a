"""Records about what fills a host's disk, and about freeing it."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from hostd.model.base import Record, Reply

HEADROOM_SHARE, HEADROOM_BYTES_MAX = 40, 16 << 30


def headroom_of(total_bytes: int, reserve_bytes: int) -> int:
    """Return the space above the state's reserve that homes and new work leave to running work."""
    usual = min(total_bytes // HEADROOM_SHARE, HEADROOM_BYTES_MAX)
    return max(usual, min(reserve_bytes // 2, total_bytes // 10))


class DiskItem(Reply, frozen=True, kw_only=True):
    """Something that takes space on a host's disk. Shared content counts for one item only."""

    kind: str
    """Such as ``volume``, ``image``, ``jobs`` or ``logs``."""
    name: str = ""
    owner: str = ""
    bytes: int
    freed_by: str = ""
    """The command or the rule that gives the space back."""


class DiskUsage(Reply, frozen=True, kw_only=True):
    """The disk of a host's data directory."""

    id: str
    host: str
    data_dir: str
    total_bytes: int
    free_bytes: int
    items: list[DiskItem]
    """The largest come first."""


class PruneRequest(Record, frozen=True, kw_only=True):
    """Delete the cached build steps and the unnamed images that nothing refers to."""

    unused_s: Annotated[float, Meta(ge=0, le=1e10)] = 0
    """Only those that nobody has used for so long. Uses are recorded to the day."""
    dry_run: bool = False


class PruneReply(Reply, frozen=True, kw_only=True):
    """What was deleted, or would be."""

    id: str
    images: list[str]
    steps: int
    freed_bytes: dict[str, int | None]
    """By the host's name; null: it did not answer, and frees its part within a day."""
    dry_run: bool
