"""The life of a host's store: what it holds, collecting garbage, making room, scrubbing.

``run`` does all of it in the background. The methods do the same at once, for a person.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection
from dataclasses import dataclass, replace
from typing import Final

from hostd.clock import retention_lag_us
from hostd.errors import Error
from hostd.fs.disks.moving import Mover
from hostd.fs.fetch import Fetcher
from hostd.fs.garbage import GRACE_MIN_S, GRACE_S, UPLOADS_KEPT_S, Collected
from hostd.fs.reclaim.collector import Collector
from hostd.fs.reclaim.eviction import Evicted, Evictor, Pressure
from hostd.fs.reclaim.lab import Lab
from hostd.fs.reclaim.local_store import LocalStore
from hostd.fs.reclaim.room import RoomMaker
from hostd.fs.scrub import Scrubbed, Scrubber
from hostd.ids import Digest, ImageId
from hostd.log import get_logger

log = get_logger(__name__)

COLLECT_EVERY_S: Final = 3600.0
BUDGET_EVERY_S: Final = 60.0
LOW_MARK: Final = 0.9
"""Room is made down to this part of the budget, so that it need not be made all the time."""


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
        self, local: LocalStore, fetcher: Fetcher, lab: Lab, deleted: Callable[[], Awaitable[None]]
    ) -> None:
        """Make a keeper; ``deleted`` is awaited when blobs were deleted on purpose."""
        self._local, self._images, self._cas = local, local.images, local.cas
        self._collector = Collector(local, lab, deleted)
        self.evictor = Evictor(local, lab, deleted)
        self._scrubber = Scrubber(self._cas, fetcher)
        self._partials, self._mover = fetcher.partials, Mover(self._cas, deleted)
        self.room = RoomMaker(local, self._collector, self.evictor, self._partials, self._mover)

    async def run(self) -> None:
        """Look after the store for ever."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(_repeat(self._tidy, COLLECT_EVERY_S))
            tasks.create_task(_repeat(self._sync_and_keep_budget, BUDGET_EVERY_S))
            tasks.create_task(self.room.run())
            tasks.create_task(self._mover.run())
            tasks.create_task(self._scrubber.run())

    async def _tidy(self) -> None:
        done = await self.collect(grace_s=GRACE_S + retention_lag_us() / 1e6)
        if done.blobs:
            log.info("garbage collected", blobs=done.blobs, size_bytes=done.bytes)

    async def _sync_and_keep_budget(self) -> None:
        # What was fetched or built in haste is made durable here, and need not be hashed again.
        await asyncio.to_thread(self._cas.sync_for, ())
        if (done := await self.keep_budget()).blobs:
            log.info("made room", blobs=done.blobs, freed=done.bytes)

    async def collect(
        self,
        *,
        grace_s: float = GRACE_S,
        dry_run: bool = False,
        deleted: Collection[ImageId] = (),
        spare: bool = False,
    ) -> Collected:
        """Delete what nobody needs; see ``Collector.collect``.

        Args:
            grace_s: one that is shorter than the default also holds for unused uploads.
            spare: also drop the caches that nothing on this host uses.
        """
        kept_s = max(grace_s, GRACE_MIN_S if grace_s < GRACE_S else UPLOADS_KEPT_S)
        done = await self._collector.collect(
            grace_s=grace_s, uploads_kept_s=kept_s, dry_run=dry_run, deleted=deleted
        )
        if not spare:
            return done
        more = await self.evictor.evict(lambda: sys.maxsize, Pressure.ASKED, dry_run=dry_run)
        kept = max(done.kept - more.blobs, 0)
        return replace(
            done, blobs=done.blobs + more.blobs, bytes=done.bytes + more.bytes, kept=kept
        )

    async def release(self, blobs: Collection[Digest]) -> None:
        """Delete those of a cache's blobs that nothing else needs, however young they are."""
        await self._collector.collect(
            grace_s=GRACE_S, uploads_kept_s=UPLOADS_KEPT_S, released=blobs
        )

    async def drop_spare(self, blobs: Collection[Digest], *, of_any_host: bool = False) -> None:
        """Drop this host's copies of blobs that it does not own, and that their owners have.

        With ``of_any_host``, enough copies on other hosts than the owners will do.
        """
        await self.evictor.drop_spare(blobs, of_any_host=of_any_host)

    async def free(self, free_bytes: int) -> None:
        """Delete garbage, replaced checkpoints and spare copies until the data disk has so much."""
        await self.room.make_room(lambda: free_bytes - self._cas.disks.home.disk().free_bytes)

    async def keep_budget(self) -> Evicted:
        """Drop spare copies if the store is over ``fs.cas_bytes_max``."""
        local = self._local
        if not local.budget_bytes or await local.in_thread(local.used_bytes) <= local.budget_bytes:
            return Evicted()
        target = int(local.budget_bytes * LOW_MARK)
        done = await self.evictor.evict(
            lambda: local.estimated_bytes() - target, Pressure.BLOCKED, is_for_budget=True
        )
        local.note_dropped(await self._partials.shed(local.estimated_bytes() - target))
        return done

    async def promise(self, digests: Collection[Digest]) -> set[Digest]:
        """Confirm copies to a guest, which drops its own."""
        return set(map(Digest, await self._local.in_sync_thread(self._local.confirm, digests)))

    def verify(self) -> AsyncGenerator[Scrubbed]:
        """Hash every blob now, as fast as the disk allows."""
        return self._scrubber.scrub()

    async def use(self) -> StoreUse:
        """What lies in the store; looks at every file."""
        return await asyncio.to_thread(self._measure)

    def _measure(self) -> StoreUse:
        return StoreUse(
            blobs=sum(1 for _ in self._cas),
            bytes=self._local.used_bytes(),
            partial=len(list(self._images.chunks.partials())),
            quarantined=len(self._cas.quarantined()),
            images=len(self._images.list()),
            budget_bytes=self._local.budget_bytes,
        )


async def _repeat(work: Callable[[], Awaitable[None]], every_s: float) -> None:
    while True:
        await asyncio.sleep(every_s)
        try:
            await work()
        except (Error, OSError) as error:
            log.warning("the store is not looked after", why=str(error))
