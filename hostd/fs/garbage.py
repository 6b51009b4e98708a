"""Garbage collection of a host's store: mark what somebody needs, delete the rest when it is old.

Roots are asked what they need (``GarbageRoots``): the replicated state, running apps, mounted
roots. One that cannot answer stops the collection. What nobody needs is still kept while it is
young: whoever builds or uploads stores blobs first and names them later. "Young" counts from when
a blob was stored, or found here by somebody who wanted to store it (``CAS.was_wanted``).
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Protocol

from hostd.errors import BlobMissingError, NotFoundError
from hostd.fs.arrival import have_index
from hostd.fs.cas import CAS
from hostd.fs.census import Census
from hostd.fs.eviction import is_open
from hostd.fs.fetch import Fetcher
from hostd.fs.image import ImageStore
from hostd.ids import Digest, ImageId, digest
from hostd.log import get_logger

log = get_logger(__name__)

GRACE_S: Final = 24 * 3600.0
"""Age under which nothing is deleted, unless somebody says otherwise."""
GRACE_MIN_S: Final = 60.0
QUARANTINE_S: Final = 7 * 24 * 3600.0
"""Damaged blobs are kept this long for a person to look at."""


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


class Collector:
    """Finds and deletes what nobody needs."""

    def __init__(self, images: ImageStore, fetcher: Fetcher, roots: Sequence[GarbageRoots]) -> None:
        self._images = images
        self._cas = images.cas
        self._fetcher = fetcher
        self._roots = roots
        self._lock = asyncio.Lock()

    async def collect(
        self,
        *,
        grace_s: float = GRACE_S,
        dry_run: bool = False,
        deleted: Collection[ImageId] = (),
        released: Collection[Digest] = (),
    ) -> Collected:
        """Delete what nobody needs and what is older than the grace period.

        The content of the ``deleted`` images has no grace period, nor have the ``released`` blobs.

        Raises:
            Error: a root cannot say what it needs, or the index of a needed image cannot be had at
            the moment; nothing was deleted.
        """
        async with self._lock:
            needed = [await root.needed() for root in self._roots]
            images = frozenset[ImageId]().union(*(each.images for each in needed))
            cached = frozenset[ImageId]().union(*(each.cached_images for each in needed))
            for image in images:
                await self._have(image)
            blobs = frozenset[Digest]().union(*(each.blobs for each in needed))
            age_s = max(grace_s, GRACE_MIN_S)
            return await asyncio.to_thread(
                self._sweep, images | cached, blobs, age_s, dry_run, set(deleted), released=released
            )

    async def _have(self, image: ImageId) -> None:
        try:
            await have_index(self._images, self._fetcher, image)
        except (NotFoundError, BlobMissingError):
            # Nobody has it any more: what it needed cannot be told, and is of no use either.
            log.warning("needed image is lost", image=image)

    def _sweep(
        self,
        images: frozenset[ImageId],
        blobs: frozenset[Digest],
        age_s: float,
        dry_run: bool,
        deleted: set[ImageId],
        *,
        released: Collection[Digest],
    ) -> Collected:
        """In a thread."""
        before_ns = time.time_ns() - int(age_s * 1e9)
        marked = set(blobs)
        census = Census(self._images, marked.__contains__)
        unwanted, bases = set[ImageId](), set[ImageId]()
        of_deleted = self._blobs_of(deleted - images).union(released)
        for image in self._images.list():
            is_young = image not in deleted and self._images.saved_at_ns(image) > before_ns
            if image in images or is_young:
                with suppress(NotFoundError, BlobMissingError):
                    marked.update(self._images.blobs(image, census))
                    bases.add(self._images.base_of(image))
            else:
                unwanted.add(image)
        dropped = len(unwanted - bases)
        for image in () if dry_run else unwanted - bases:
            self._images.delete(image)
        count = size = kept = young = 0
        for name, status in _files(self._cas):
            if name in marked:
                kept += 1
            elif (
                status.st_ctime_ns > before_ns and name not in of_deleted
            ) or self._cas.was_wanted(name):
                kept, young = kept + 1, young + 1
            else:
                count, size = count + 1, size + status.st_blocks * 512
                if not dry_run:
                    self._cas.delete(name)
                    self._images.chunks.forget(name)
        if not dry_run:
            self._sweep_sides(marked, before_ns)
        return Collected(blobs=count, bytes=size, images=dropped, kept=kept, young=young)

    def _blobs_of(self, images: set[ImageId]) -> set[Digest]:
        found = set[Digest]()
        for image in images:
            with suppress(NotFoundError, BlobMissingError):  # This host never had it.
                found.update(self._images.blobs(image))
        return found

    def _sweep_sides(self, marked: set[Digest], before_ns: int) -> None:
        """Incomplete blobs that nobody needs or that are here whole, and old quarantined ones."""
        for name in list(self._images.chunks.partials()):
            path = self._images.chunks.partial_path(name)
            with suppress(FileNotFoundError):  # It has become complete.
                if name not in marked and path.stat().st_mtime_ns < before_ns:
                    self._images.chunks.forget(name)
                elif self._cas.has(name) and not is_open(path):
                    path.unlink()
        limit_ns = time.time_ns() - int(QUARANTINE_S * 1e9)
        for entry in os.scandir(self._cas.root / "quarantine"):
            if entry.stat().st_ctime_ns < limit_ns:
                os.unlink(entry)


def _files(cas: CAS) -> Iterator[tuple[Digest, os.stat_result]]:
    """Every blob with its file's status."""
    for number in range(256):
        part = f"{number:02x}"
        with os.scandir(cas.objects / part) as entries:
            for entry in entries:
                if len(entry.name) == 62:
                    try:
                        yield digest(part + entry.name), entry.stat(follow_symlinks=False)
                    except FileNotFoundError:
                        continue
