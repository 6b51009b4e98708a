"""Releases the versions that are retained for replays when this host's disk is short.

A replay cannot be brought back, so garbage and caches go first, and a version is released only if
that frees space on this host. The content of a rollback copy goes before the versions, because it
includes the older ones of them.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress

from hostd.clock import Clock, scaled
from hostd.control.storage.holdings import UPLOADS_KEPT_US
from hostd.errors import BlobError, Error, NotFoundError
from hostd.fs import ImageStore, StoreKeeper
from hostd.fs.cas import WANTED_S
from hostd.fs.reclaim.eviction import Pressure
from hostd.fs.versions.census import Census
from hostd.ids import Digest, HostId, ImageId
from hostd.log import get_logger
from hostd.store import Store
from hostd.store.files.retired_versions import ReleaseVersions, RetainedVersion
from hostd.store.mentions import Mentioned
from hostd.store.rollback.records import ReleaseRollbackContent

log = get_logger(__name__)


WORTH_BYTES = 1 << 20
"""A volume's versions stay if releasing them would free less than this."""
AGAIN_AFTER_US = int(scaled(600.0) * 1e6)
"""A try costs as much as a garbage collection. The next comes sooner if the shortage doubles."""
PENDING_US = int(3 * WANTED_S * 1e6)
"""The collection spares blobs that were used lately. For this long they count as freed."""
VERSIONS_AT_ONCE = 5_000


def choose(sizes: Mapping[RetainedVersion, int], lacking_bytes: int) -> list[RetainedVersion]:
    """Return the oldest versions that free enough. ``sizes`` has the oldest first."""
    taken, by_volume, freed_bytes = [], Counter[str](), 0
    for version, size in sizes.items():
        if freed_bytes >= lacking_bytes:
            break
        taken.append(version)
        by_volume[version.volume_id] += size
        freed_bytes = sum(each for each in by_volume.values() if each >= WORTH_BYTES)
    last = {each.volume_id: place for place, each in enumerate(taken) if sizes[each]}
    return [
        each
        for place, each in enumerate(taken)
        if by_volume[each.volume_id] >= WORTH_BYTES and place <= last[each.volume_id]
    ]


class VersionRelease:
    """Makes room on one host."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        images: ImageStore,
        keeper: StoreKeeper,
        host_id: HostId,
        have_index: Callable[[ImageId], Awaitable[None]],
    ) -> None:
        self._store = store
        self._clock = clock
        self._images = images
        self._keeper = keeper
        self._host_id = host_id
        self._have_index = have_index
        self._lock = asyncio.Lock()
        self._tries: dict[bool, tuple[int, int]] = {}
        """The time of the last urgent and the last ordinary try, and what each left lacking."""
        self._pending: list[tuple[int, dict[Digest, int]]] = []
        """The sizes of released blobs, and until when they count as freed."""

    async def make_room(self, free_bytes: int, is_urgent: bool) -> None:
        """Try to have so many bytes free, and room besides for a blob that was just refused.

        Args:
            is_urgent: the alternative is to end a container, so only what is free now counts.
        """
        async with self._lock:
            await self._make_room(free_bytes, is_urgent=is_urgent)

    async def _make_room(self, free_bytes: int, *, is_urgent: bool) -> None:
        cas, now_us = self._images.cas, self._clock.monotonic_us()
        refused_bytes, cas.refused_bytes = cas.refused_bytes, 0

        def lacking() -> int:
            return free_bytes + refused_bytes - cas.space().free_bytes

        is_urgent = is_urgent or refused_bytes > 0
        last_us, last_bytes = self._tries.get(is_urgent, (now_us, 0))
        if lacking() <= (2 * last_bytes if now_us < last_us + AGAIN_AFTER_US else 0):
            return
        retained = await self._store.retired_versions.retained()
        if not (retained or await self._store.rollback.kept()):
            return
        self._tries[is_urgent] = now_us, lacking()
        await self._keeper.room.make_room(lacking, Pressure.FULL)
        self._pending = [each for each in self._pending if each[0] > now_us]

        async def still_lacking() -> int:
            return lacking() - (0 if is_urgent else await asyncio.to_thread(self._pending_bytes))

        if await still_lacking() > 0:
            await self._release_rollback_content(is_urgent=is_urgent)
        if retained and (rest := await still_lacking()) > 0:
            await self._release(retained, rest)
        self._tries[is_urgent] = now_us, max(lacking(), 0)

    def _pending_bytes(self) -> int:
        has = self._images.cas.has
        return sum(size for _, blobs in self._pending for blob, size in blobs.items() if has(blob))

    async def _lasting_content(self, candidates: Collection[ImageId]) -> Mentioned:
        """Return what stays in any case, and fetch its indexes and those of the candidates."""
        others = await self._store.mentions.all(
            uploads_since_us=self._clock.wall_us() - UPLOADS_KEPT_US, with_retained=False
        )
        for image in {*others.images, *candidates}:
            with suppress(Error):  # An owner has blobs of images that it has never read.
                await self._have_index(image)
        return others

    async def _reason(self) -> str:
        names = {each.id: each.name for each in await self._store.hosts.all()}
        return f"host {names.get(self._host_id, self._host_id)} was short of disk space"

    async def _release_rollback_content(self, *, is_urgent: bool) -> None:
        """A full disk releases it even if that frees nothing yet, so that people's deletions do."""
        if not (copies := await self._store.rollback.kept()):
            return
        images, blobs = await self._store.rollback.content()
        others = await self._lasting_content(images)
        deleted, cas = images - others.images, self._images.cas

        def own_blobs() -> dict[Digest, int]:
            found = {blob: cas.size(blob) for blob in blobs - others.blobs if cas.has(blob)}
            for of_image in self._own_blobs({each: each for each in deleted}, others).values():
                found.update(of_image)
            return found

        sizes = await asyncio.to_thread(own_blobs)
        if sum(sizes.values()) < WORTH_BYTES and not is_urgent:
            return
        now_us, why = self._clock.wall_us(), await self._reason()
        for copy in copies:
            await self._store.propose(ReleaseRollbackContent(at_us=now_us, path=copy.path, why=why))
        self._pending.append((self._clock.monotonic_us() + PENDING_US, sizes))
        done = await self._keeper.collect(deleted=deleted)
        log.warning("the content of the rollback copy is released", freed_bytes=done.bytes)

    async def _release(self, retained: Sequence[RetainedVersion], lacking_bytes: int) -> None:
        now_us = self._clock.wall_us()
        images = {each: each.image_id for each in retained}
        others = await self._lasting_content(images.values())
        blobs = await asyncio.to_thread(self._own_blobs, images, others)
        sizes = {each: sum(blobs[each].values()) for each in retained}
        if not (chosen := await asyncio.to_thread(choose, sizes, lacking_bytes)):
            return
        why = await self._reason()
        for start in range(0, len(chosen), VERSIONS_AT_ONCE):
            versions = tuple(each[:2] for each in chosen[start : start + VERSIONS_AT_ONCE])
            await self._store.propose(ReleaseVersions(at_us=now_us, versions=versions, why=why))
        until_us = self._clock.monotonic_us() + PENDING_US
        self._pending += [(until_us, blobs[each]) for each in chosen]
        done = await self._keeper.collect(deleted=[each.image_id for each in chosen])
        log.info("versions for replays released", count=len(chosen), freed_bytes=done.bytes)

    def _own_blobs[K](
        self, images: dict[K, ImageId], others: Mentioned
    ) -> dict[K, dict[Digest, int]]:
        """Return each image's local blobs that nothing later or more lasting needs. Blocks."""
        seen, has = set(others.blobs), self._images.cas.has
        census = Census(self._images, seen.__contains__)

        def unseen(image: ImageId) -> dict[Digest, int]:
            with suppress(NotFoundError, BlobError):  # No host has the image.
                seen.update(found := census.lacking(image))
                return found
            return {}

        for image in others.images:
            unseen(image)
        return {
            each: {blob: size for blob, size in unseen(images[each]).items() if has(blob)}
            for each in reversed(images)
        }
