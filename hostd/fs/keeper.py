"""The life of a host's store: what it holds, collecting garbage, keeping its budget, scrubbing.

``run`` does all of it in the background: garbage every hour, the budget every minute, the scrub all
the time and slowly. The methods do the same at once, for a person.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from hostd.errors import Error
from hostd.fs.eviction import Evicted, Evictor
from hostd.fs.fetch import Fetcher
from hostd.fs.garbage import GRACE_S, Collected, Collector, GarbageRoots
from hostd.fs.image import ImageStore
from hostd.fs.scrub import Scrubbed, Scrubber
from hostd.ids import Digest, ImageId
from hostd.log import get_logger

log = get_logger(__name__)

COLLECT_EVERY_S: Final = 3600.0
BUDGET_EVERY_S: Final = 60.0
SCARCE_SHARE, SCARCE_GRACE_S, SCARCE_EVERY_S = 0.2, 3600.0, 600.0
"""With less of the disk free, garbage goes sooner: jobs replace large checkpoints all day."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreUse:
    """What lies in a store."""

    blobs: int
    bytes: int
    """Disk space of blobs, also of those that are incomplete."""
    partial: int
    """Big blobs that are incomplete."""
    quarantined: int
    images: int
    budget_bytes: int
    """0: no limit."""


class StoreKeeper:
    """Looks after one store."""

    def __init__(
        self,
        images: ImageStore,
        fetcher: Fetcher,
        *,
        roots: Sequence[GarbageRoots],
        budget_bytes: int,
        deleted: Callable[[], None],
    ) -> None:
        """Make a keeper; ``deleted`` is told when blobs were deleted on purpose."""
        self._images = images
        self._cas = images.cas
        self._budget_bytes = budget_bytes
        self._deleted = deleted
        self.clock_ahead_us: Callable[[], int] = int
        """How far the machine's clock is known to be ahead; files look older by so much."""
        self._collector = Collector(images, fetcher, roots)
        self._evictor = Evictor(images, fetcher)
        self._scrubber = Scrubber(self._cas, fetcher)

    async def run(self) -> None:
        """Look after the store for ever."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(_repeat(self._tidy, COLLECT_EVERY_S))
            tasks.create_task(_repeat(self.tidy_if_scarce, SCARCE_EVERY_S))
            tasks.create_task(_repeat(self._keep_budget, BUDGET_EVERY_S))
            tasks.create_task(self._scrubber.run())

    async def tidy_if_scarce(self) -> None:
        """Collect younger garbage too, if the disk is nearly full."""
        disk = await asyncio.to_thread(shutil.disk_usage, self._cas.root)
        if disk.free < disk.total * SCARCE_SHARE:
            await self._tidy(SCARCE_GRACE_S)

    async def _tidy(self, grace_s: float = GRACE_S) -> None:
        done = await self.collect(grace_s=grace_s)
        if done.blobs:
            log.info("garbage collected", blobs=done.blobs, size_bytes=done.bytes)

    async def _keep_budget(self) -> None:
        # What was fetched or built in haste is made durable here, and need not be hashed again.
        await asyncio.to_thread(self._cas.sync)
        done = await self.make_room()
        if done.blobs or done.over_bytes:
            log.info("made room", blobs=done.blobs, freed=done.bytes, over=done.over_bytes)

    async def collect(
        self, *, grace_s: float = GRACE_S, dry_run: bool = False, deleted: Collection[ImageId] = ()
    ) -> Collected:
        """Delete what nobody needs; see ``Collector.collect``."""
        grace_s += max(self.clock_ahead_us(), 0) / 1e6
        done = await self._collector.collect(grace_s=grace_s, dry_run=dry_run, deleted=deleted)
        self._deleted()
        return done

    async def release(self, blobs: Collection[Digest]) -> None:
        """Delete those of a cache's blobs that nothing else needs, however young they are."""
        grace_s = GRACE_S + max(self.clock_ahead_us(), 0) / 1e6
        await self._collector.collect(grace_s=grace_s, released=blobs)
        self._deleted()

    async def make_room(self) -> Evicted:
        """Delete what is safe elsewhere, if the store is over its budget."""
        done = await self._evictor.make_room(self._budget_bytes)
        if done.blobs:
            self._deleted()
        return done

    async def promise(self, digests: Collection[Digest]) -> set[Digest]:
        """For other hosts: those of the blobs that are here, and stay for ``sources.KEEP_S``."""
        return await self._evictor.promise(digests)

    def verify(self) -> AsyncGenerator[Scrubbed, None]:
        """Hash every blob now, as fast as the disk allows."""
        return self._scrubber.scrub()

    async def use(self) -> StoreUse:
        """What lies in the store; looks at every file."""
        return await asyncio.to_thread(self._measure)

    def _measure(self) -> StoreUse:
        return StoreUse(
            blobs=sum(1 for _ in self._cas),
            bytes=self._evictor.used_bytes(),
            partial=_count(self._cas.root / "partial"),
            quarantined=_count(self._cas.root / "quarantine"),
            images=len(self._images.list()),
            budget_bytes=self._budget_bytes,
        )


def _count(directory: Path) -> int:
    return len(os.listdir(directory))


async def _repeat(work: Callable[[], Awaitable[None]], every_s: float) -> None:
    while True:
        await asyncio.sleep(every_s)
        try:
            await work()
        except (Error, OSError) as error:
            log.warning("the store is not looked after", why=str(error))
