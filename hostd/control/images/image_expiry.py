"""Deletes cached build steps and unnamed images: after ``limits.image_days``, and on request.

``build/expiry.py`` has the rule. This module only changes the state; garbage collection then frees
the content on each host. A job that is not kept holds its image and the volume versions that it
has read for the same time after its end (``store/work/job_expiry.py``).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass

from hostd.build import Builder, base
from hostd.build.expiry import BEGINS_KEY, NO_IMAGE, BuildCache, parent_key
from hostd.clock import Clock, retention_time_us, scaled
from hostd.control.hosts.host_client import post_to
from hostd.control.storage.holdings import AppRoots
from hostd.errors import Error, NotFoundError
from hostd.fs import FileSystem, StoreKeeper
from hostd.functions import Scheduler
from hostd.ids import HostId, ImageId
from hostd.log import get_logger
from hostd.model.disk import PruneReply, PruneRequest
from hostd.peer import Cluster
from hostd.store import DeleteImage, DropLayers, RecordLayer, Store

log = get_logger(__name__)

DAY_US = 86_400 * 1_000_000
EVERY_S = scaled(3_600.0)
COLLECT_TIMEOUT_S = 600.0
AT_ONCE = 100
"""Images whose commands are proposed together, and so share a write."""


@dataclass(frozen=True)
class ImageExpiry:
    """Removes the images and build steps that nobody needs."""

    kept_days: Callable[[], Awaitable[int | None]]
    store: Store
    clock: Clock
    host_id: HostId
    cluster: Cluster
    fs: FileSystem
    keeper: StoreKeeper
    dispatcher: Scheduler
    builder: Builder

    async def expire_images(self) -> None:
        """Delete what has not been used for the set time, until cancelled.

        It runs on the leader.
        """
        while True:
            await asyncio.sleep(EVERY_S)
            try:
                await self.expire_once()
            except Error as error:  # The disk is full, or the lead is lost: the next hour goes on.
                log.warning("unused images stay for now", why=str(error))

    async def expire_once(self) -> None:
        """Delete what has not been used for the set time, as far as uses have been recorded."""
        now_us, days = self.clock.wall_us(), await self.kept_days() or 0
        cache = await self._read_cache()
        if cache.begins_us is None:
            await self.store.propose(RecordLayer(at_us=now_us, key=BEGINS_KEY, image_id=NO_IMAGE))
        elif unused := await self._expired(cache, days):
            await self._delete(cache, unused)
            log.info("unused images and build steps deleted", count=len(unused), days=days)
        await self._release_sources_of_jobs(days)

    def _before_us(self, days: int) -> int:
        """Return the time before which a use does not count. Uses are recorded to the day."""
        return retention_time_us(self.clock.wall_us()) - (days + 1) * DAY_US if days else 0

    async def _release_sources_of_jobs(self, days: int) -> None:
        why = f"no job had read it for {days} days, and none that did was kept"
        expiry, now_us = self.store.job_expiry, self.clock.wall_us()
        for command in await expiry.commands(self._before_us(days), why=why, now_us=now_us):
            await self.store.propose(command)

    async def count_expired(self, days: int) -> int:
        """Return how many images and build steps a retention of so many days would delete."""
        return len(await self._expired(await self._read_cache(), days))

    async def _expired(self, cache: BuildCache, days: int) -> set[ImageId]:
        before_us = self._before_us(days)
        if not days or cache.begins_us is None or cache.begins_us >= before_us:
            return set()
        return await self._unused(cache, before_us, days)

    async def prune(self, wanted: PruneRequest) -> PruneReply:
        """Delete the images and steps that nothing needs, and free their content on all hosts."""
        cache, days = await self._read_cache(), await self.kept_days() or 0
        before_us = self.clock.wall_us() - round(wanted.unused_s * 1e6)
        unused = await self._unused(cache, before_us, days)
        listed = sorted(unused & {row.id for row in await self.store.images.all()})
        freed: dict[str, int | None] = {}
        if not wanted.dry_run:
            await self._delete(cache, unused)
            await self._release_sources_of_jobs(days)
            freed = await self._free_everywhere(unused)
        return PruneReply(
            id=self.host_id,
            images=[*listed],
            steps=len(unused) - len(listed),
            freed_bytes=freed,
            dry_run=wanted.dry_run,
        )

    async def drop_steps_of(self, deleted: ImageId) -> None:
        """Forget the cached steps that led to a deleted image and lead to no other."""
        cache = await self._read_cache()
        recorded = {row.id for row in await self.store.images.all()}
        own = cache.with_ancestors([deleted])
        others = [each for each in cache.images if each not in own]
        needed = {*await self._needed(cache), *recorded, *others}
        await self._delete(cache, own - cache.with_ancestors(needed))

    async def _read_cache(self) -> BuildCache:
        return await asyncio.to_thread(BuildCache, await self.store.images.layers())

    async def _needed(self, cache: BuildCache, days: int = 0) -> set[ImageId]:
        """Return the images that a name, an app, a job, a sandbox or a running build refers to.

        A job that is not kept counts for so many days after its end, and with 0 for ever.
        """
        needed = await self.store.mentions.images_in_use(self._before_us(days))
        for root in (AppRoots(self.dispatcher), self.fs):
            needed |= (await root.needed()).images
        # Making a base image again takes minutes and a network.
        debians = filter(None, map(cache.image_of, base.recipe_keys()))
        return {*needed, *self.builder.images_in_use(), *debians}

    async def _unused(self, cache: BuildCache, before_us: int, days: int) -> set[ImageId]:
        recorded = {row.id for row in await self.store.images.all()}
        needed = await self._needed(cache, days)
        return await asyncio.to_thread(
            cache.unused, recorded=recorded, needed=needed, before_us=before_us
        )

    async def _delete(self, cache: BuildCache, images: Collection[ImageId]) -> None:
        propose, at_us = self.store.propose, self.clock.wall_us()

        async def delete(image: ImageId) -> None:
            with contextlib.suppress(NotFoundError):  # It is only a cached step.
                await propose(DeleteImage(at_us=at_us, image_id=image))
            if cache.image_of(key := parent_key(image)) is not None:
                # Rows are deleted by their image, and this one leads to the parent, which may stay.
                await propose(RecordLayer(at_us=at_us, key=key, image_id=image))
            await propose(DropLayers(at_us=at_us, image_id=image))
            await self.fs.forget_image(image)

        ordered = sorted(images)
        for start in range(0, len(ordered), AT_ONCE):
            await asyncio.gather(*map(delete, ordered[start : start + AT_ONCE]))

    async def _free_everywhere(self, images: Collection[ImageId]) -> dict[str, int | None]:
        """Return the bytes that each host of the lab has freed.

        None for one that did not answer.
        """

        async def free(host_id: HostId) -> int | None:
            if host_id == self.host_id:
                return (await self.keeper.collect(deleted=images)).bytes
            body = {"images": sorted(images)}
            reply = await post_to(
                self.cluster, host_id, "/cas/gc", body, timeout_s=COLLECT_TIMEOUT_S
            )
            return None if reply is None else int(reply["bytes"])

        rows = [row for row in self.cluster.hosts.values() if row.role != "guest"]
        freed = await asyncio.gather(*(free(row.id) for row in rows))
        return {row.name: each for row, each in zip(rows, freed, strict=True)}
