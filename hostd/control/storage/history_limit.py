"""Bounds in bytes what the earlier versions of each volume keep.

They may keep ``TIMES_LARGEST`` times the size of the largest stored version, or ``BYTES_MIN`` if
that is more. The measure is the largest version and not the newest, so that whoever deletes all
files by mistake can still restore them. Drafts go first, then containers' other commits, and
clients' changes last, the oldest of each kind first. The version before the newest always stays.
Spared versions neither go nor count.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from hostd.clock import Clock
from hostd.errors import BlobMissingError, Error, NotFoundError
from hostd.fs import ImageStore
from hostd.fs.sources import may_return
from hostd.fs.versions.volume_space import SpaceCounter
from hostd.ids import ImageId
from hostd.log import get_logger
from hostd.store import Store
from hostd.store.files.history_limit import LimitHistory, StoredVersion

log = get_logger(__name__)

TIMES_LARGEST: Final = 3
BYTES_MIN: Final = 128 << 20
LOOK_EVERY_S: Final = 2.0
MEASURING_SHARE: Final = 20
"""Measuring takes at most one part in so many of the leader's time."""
ALL_EVERY_S: Final = 3_600.0
"""A volume without new versions is measured so often, since a version may stop being spared."""


def beyond_limit(images: ImageStore, versions: Sequence[StoredVersion]) -> tuple[int, ...]:
    """Return the numbers of the versions that do not fit. This blocks.

    Args:
        versions: newest first. Their indexes must be on this host.
    """
    newest, *earlier = versions
    # The index of very small files is larger than they are.
    sizes = (max(e.size_bytes, images.manifest(e.image_id).index_bytes) for e in versions)
    limit_bytes = max(TIMES_LARGEST * max(sizes), BYTES_MIN)
    limited = [each for each in earlier if not each.is_spared]
    if len(limited) < 2 or _at_most(images, newest, limited) <= limit_bytes:
        return ()
    counter = SpaceCounter(images)
    for each in (newest, *(each for each in earlier if each.is_spared)):
        counter.add(each.image_id)
    used_bytes = counter.add(limited[0].image_id)
    ranked = sorted(limited[1:], key=lambda each: (not each.is_of_client, each.is_unread_draft))
    for place, each in enumerate(ranked):
        used_bytes += counter.add(each.image_id)
        if used_bytes > limit_bytes:
            return tuple(sorted(dropped.version for dropped in ranked[place:]))
    return ()


def _at_most(images: ImageStore, newest: StoredVersion, earlier: Sequence[StoredVersion]) -> int:
    """Return a bound of what earlier versions keep. It needs no walk of a large volume's index."""
    bases = map(images.manifest, {images.base_of(each.image_id) for each in earlier})
    counter = SpaceCounter(images)
    counter.add(newest.image_id, only_patches=True)
    in_patches = sum(counter.add(each.image_id, only_patches=True) for each in earlier)
    return in_patches + sum(each.size_bytes for each in bases)


class HistoryLimit:
    """Applies the limit. It runs on the leader's loop."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        images: ImageStore,
        have_index: Callable[[ImageId], Awaitable[object]],
    ) -> None:
        self._store = store
        self._clock = clock
        self._images = images
        self._have_index = have_index

    async def limit_histories(self) -> None:
        """Measure each volume that has got a new version, until cancelled."""
        measured: dict[str, int] = {}
        all_due_s = 0.0
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            if time.monotonic() >= all_due_s:
                measured, all_due_s = {}, time.monotonic() + ALL_EVERY_S
            newest = await self._store.histories.newest()
            for volume_id, _ in newest.items() - measured.items():
                await asyncio.sleep(MEASURING_SHARE * await self.apply(volume_id))
            measured = newest

    async def apply(self, volume_id: str) -> float:
        """Drop the versions of a volume that are beyond the limit; return the seconds of work."""
        versions = await self._store.histories.of(volume_id)
        if sum(each.size_bytes for each in versions[1:]) <= BYTES_MIN:
            return 0.0
        spent_s = 0.0
        try:
            known = [each for each in versions if await self._has(each.image_id)]
            started_s = time.monotonic()
            beyond = await asyncio.to_thread(beyond_limit, self._images, known) if known else ()
            spent_s = time.monotonic() - started_s
            if beyond:
                at_us = self._clock.wall_us()
                await self._store.propose(
                    LimitHistory(at_us=at_us, volume_id=volume_id, versions=beyond)
                )
                log.info(
                    "a volume's history is at its limit", volume=volume_id, dropped=len(beyond)
                )
        except (Error, OSError) as error:  # The next version, or the next hour, tries again.
            log.warning("a volume's history is not measured", volume=volume_id, why=str(error))
        return spent_s

    async def _has(self, image: ImageId) -> bool:
        """Fetch a version's index. One that the lab has lost must not keep the others for ever."""
        try:
            await self._have_index(image)
        except (NotFoundError, BlobMissingError) as error:
            if may_return(error):
                raise
            return False
        return True
