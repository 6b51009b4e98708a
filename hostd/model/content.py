"""A host's store of content: what it holds, what of an image is read."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.base import Record, Reply


class FileRead(Reply, frozen=True, kw_only=True):
    """A file that the start of a function opened."""

    path: str
    size_bytes: int


class ImageReads(Reply, frozen=True, kw_only=True):
    """What the first start of a function read of an image."""

    id: str
    """Of the image."""
    function: str
    recorded_at_us: int
    files: list[FileRead]
    """In the order in which they were opened; files up to 1 KiB lie in the index and are absent."""
    bytes: int
    share: float
    """Of the image's bytes, 0 to 1."""


class ImageFile(Reply, frozen=True, kw_only=True):
    """An entry of a directory in an image; the figures of a directory are those of all below it."""

    name: str
    path: str
    kind: Literal["file", "dir", "symlink", "other"]
    files: int
    size_bytes: int
    files_read: int
    """By the first starts of functions."""
    bytes_read: int
    digest: str = ""
    """Of the blob that holds a file; small files lie in the image's index."""


class StoreInfo(Reply, frozen=True, kw_only=True):
    """What lies in the store of a host."""

    id: str
    """Of the host."""
    blobs: int
    bytes: int
    partial: int
    """Big blobs that are incomplete."""
    quarantined: int
    """Damaged blobs, kept for a week."""
    images: int
    budget_bytes: int
    """0: no limit."""


class CollectRequest(Record, frozen=True, kw_only=True):
    """Collect garbage."""

    grace_s: Annotated[float, Meta(ge=60)] = 24 * 3600.0
    """Younger blobs stay."""
    dry_run: bool = False
    images: list[str] = []
    """Images that have just been deleted: their blobs go whatever their age."""
    keeps_caches: bool = False
    """Leave the spare copies of content that other hosts own. That is implied by ``images``."""


class CollectReply(Reply, frozen=True, kw_only=True):
    """What was deleted, or would be."""

    id: str
    """Of the host."""
    blobs: int
    bytes: int
    images: int
    kept: int
    young: int
    """Needed by nobody, but within the grace period."""
    dry_run: bool


class VerifyProgress(Reply, frozen=True, kw_only=True):
    """How far a verification is; the last line has ``done`` 1."""

    blobs: int
    bytes: int
    damaged: list[str]
    healed: int
    """Damaged blobs that were fetched again."""
    done: float
