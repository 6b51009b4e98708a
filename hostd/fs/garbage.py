"""What the parts of a host tell the garbage collector (``reclaim/``), and what it reports."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Protocol

from hostd.ids import Digest, ImageId

GRACE_S: Final = 24 * 3600.0
"""Age under which nothing is deleted, unless somebody says otherwise."""
GRACE_MIN_S: Final = 60.0
UPLOADS_KEPT_S: Final = 7 * 24 * 3600.0
"""A client that comes back within a week need not send its files again."""


@dataclass(frozen=True, slots=True)
class Needed:
    """What one root needs."""

    images: frozenset[ImageId] = frozenset()
    """With all of their blobs."""
    blobs: frozenset[Digest] = frozenset()
    cached_images: frozenset[ImageId] = frozenset()
    """Kept where they are; a host that lacks them need not know what is in them."""


class GarbageRoots(Protocol):
    """Somebody whose content must be kept."""

    async def needed(self) -> Needed:
        """All of it, now. An error stops the collection."""
        ...


class Secure(Protocol):
    """Brings an image to its owners. A writer calls it before it names the image in the state."""

    async def __call__(
        self, image: ImageId, *, after: ImageId | None = None, writer: str = ""
    ) -> None:
        """Return when they have it.

        Args:
            after: an image that the state names. What the two share is not sent or checked.
            writer: who replaces ``after``, one save at a time. What it drops may go soon.
        """
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Collected:
    """What a collection deleted, or would delete."""

    blobs: int
    bytes: int
    images: int
    """Manifests."""
    kept: int
    """Blobs that stay."""
    young: int
    """Of these: needed by nobody, but not old enough."""
