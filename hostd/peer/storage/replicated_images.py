"""Lets a large new image rely on the copies of the images that were built before it.

Asking the owners for each of PyTorch's files takes longer than installing one more package. A save
of a volume likewise asks only for what its earlier version lacks.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from hostd.errors import BlobError, NotFoundError
from hostd.fs.image import ImageStore
from hostd.ids import Digest, ImageId
from hostd.peer.storage.placement import Placement, Placements
from hostd.store.images import ImageRow

BLOBS_MIN: Final = 15_000
"""For fewer blobs than this, the owners are simply asked."""
IMAGES_MAX: Final = 4


class _Recorded(NamedTuple):
    """An image that the state references. Deleted and built again, it has another time."""

    image: ImageId
    created_at_us: int
    placement: Placement


class ReplicatedImages:
    """The last large images whose owners have confirmed all copies. Use it from the event loop."""

    def __init__(
        self,
        images: ImageStore,
        placements: Placements,
        *,
        find_record: Callable[[ImageId], Awaitable[ImageRow | None]],
        found_all_copies: Callable[[], bool],
    ) -> None:
        self._images = images
        self._placements = placements
        self._find_record = find_record
        self._found_all_copies = found_all_copies
        self._latest: deque[_Recorded] = deque(maxlen=IMAGES_MAX)

    async def add(self, image: ImageId) -> None:
        """Note that an image has just got all of its copies."""
        recorded = await self._recorded(image)
        if recorded is not None and recorded not in self._latest:
            self._latest.appendleft(recorded)

    async def has(self, image: ImageId) -> bool:
        """Return whether an image has its copies already, as the result of a cached build has."""
        return (
            bool(self._latest)
            and await self._recorded(image) in self._latest
            and self._is_lab_well()
        )

    async def without_shared(self, image: ImageId, sizes: dict[Digest, int]) -> dict[Digest, int]:
        """Return those blobs of an image for which the owners must be asked."""
        # The new image's record is read first. If an earlier image still has one after that, the
        # state has referenced the shared blobs without a gap, so no collection has deleted them.
        if not self._latest or await self._recorded(image) is None:
            return sizes
        for earlier in list(self._latest):
            if len(sizes) < BLOBS_MIN or not self._is_lab_well():
                break
            if await self._recorded(earlier.image) == earlier:
                with contextlib.suppress(BlobError, NotFoundError):
                    sizes = await asyncio.to_thread(self._without, sizes, earlier.image)
        return sizes

    def _without(self, sizes: dict[Digest, int], earlier: ImageId) -> dict[Digest, int]:
        shared = self._images.blob_sizes(earlier)
        return {name: size for name, size in sizes.items() if name not in shared}

    def _is_lab_well(self) -> bool:
        placements = self._placements
        if placements.present() != placements.members():
            return False
        return self._found_all_copies() and not any(placements.cluster.conditions.values())

    async def _recorded(self, image: ImageId) -> _Recorded | None:
        row = await self._find_record(image)
        if row is None or row.blobs < BLOBS_MIN:
            return None
        return _Recorded(image, row.created_at_us, await self._placements.current())
