"""Makes room on a host's disks: ahead of time, and inside a write that lacks it.

Garbage goes first, then replaced checkpoints, then spare copies. A collection needs the leader and
may itself need room for an index, so it runs in a task of its own and no write waits long for it.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Final

from hostd.errors import BlobMissingError, Error
from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.fs.disks.moving import Mover
from hostd.fs.fetching.chunk_cache import ChunkCache
from hostd.fs.garbage import GRACE_S
from hostd.fs.reclaim.collector import Collector
from hostd.fs.reclaim.eviction import JUST_USED_S, Evictor, Pressure
from hostd.fs.reclaim.local_store import LocalStore
from hostd.ids import Digest
from hostd.log import get_logger

log = get_logger(__name__)

CHECK_EVERY_S: Final = 1.0
SCARCE_SHARE, SCARCE_BYTES_MAX, SCARCE_GRACE_S = 5, 200 << 30, 3600.0
"""With less than one part in so many free, unused caches and garbage of this age go."""
REPLACED_SHARE: Final = 50
"""Replaced checkpoints go without pressure once they take one part in so many of the free space."""
GARBAGE_FIRST_S, GARBAGE_WAIT_S = 2.0, 20.0
"""A write waits so long for a collection before caches go, and so long before it is refused."""
WAIT_S: Final = 120.0
"""The longest that a write waits for room in all."""
REST_FACTOR: Final = 20
"""A scan of the store that was of no use is not repeated for so many times its duration."""
REST_S: Final = 60.0


class RoomMaker:
    """The ``Reclaimer`` of a host's store."""

    def __init__(
        self,
        local: LocalStore,
        collector: Collector,
        evictor: Evictor,
        partials: ChunkCache,
        mover: Mover,
    ) -> None:
        self._partials, self._mover = partials, mover
        self._local, self._cas = local, local.cas
        self._collector, self._evictor = collector, evictor
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread = 0
        self._lock = asyncio.Lock()
        self._garbage_wanted = asyncio.Event()
        self._garbage_collected = asyncio.Event()
        self._full_collection_due_s = 0.0
        self._exhausted_s: dict[Pressure, float] = {}
        """Until when nothing is expected of a level at which too little could go."""
        self.replicate: Callable[[Mapping[Digest, int]], Awaitable[None]] | None = None
        """Gives blobs their copies on other holders than this host."""

    async def run(self) -> None:
        """Serve writers and keep some room free, until cancelled."""
        self._loop, self._thread = asyncio.get_running_loop(), threading.get_ident()
        self._cas.reclaimer = self
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._collect_when_wanted())
                tasks.create_task(self._watch_replaced())
                await self._watch_disks()
        finally:
            self._cas.reclaimer = self._loop = None

    def note_fetched(self, digests: Collection[Digest]) -> None:
        """Mark new copies as borrowed if this host has no room to keep them."""
        # A big blob is on the disk by this time, but smaller ones have yet to take their room.
        if self._local.room_bytes() < min(BIG_BLOB_MIN, self._local.working_bytes()):
            self._local.rules.borrow(name for name in digests if not self._cas.has(name))

    def make_room_from_thread(self, lacking: Callable[[], int]) -> None:
        """Block while ``make_room`` runs. On the event loop, only start it."""
        if (loop := self._loop) is None:
            return
        made = asyncio.run_coroutine_threadsafe(self.make_room(lacking), loop)
        while threading.get_ident() != self._thread and self._loop is not None and not made.done():
            concurrent.futures.wait([made], timeout=1.0)

    def offload_from_thread(
        self, sizes: Mapping[Digest, int], store: Callable[[], None], earlier: Mapping[Digest, int]
    ) -> bool:
        """Store new blobs, move them to other holders, and return whether any has left.

        One other copy is enough, because the files from which they were read are still here.

        Args:
            store: puts the blobs into this host's store.
            earlier: blobs that have left before, and whose grace period is renewed.
        """
        if (loop := self._loop) is None or threading.get_ident() == self._thread:
            return False
        new = [name for name in sizes if not self._cas.has(name)]
        self._local.rules.borrow(new)  # This comes first, so that nobody relies on these copies.
        try:
            store()
            moved = asyncio.run_coroutine_threadsafe(self._offload({**earlier, **sizes}, new), loop)
            while self._loop is not None and not moved.done():
                concurrent.futures.wait([moved], timeout=1.0)
            return moved.done() and not moved.cancelled() and moved.result()
        finally:
            for name in new:
                self._local.rules.keep(name)

    async def _offload(self, sizes: Mapping[Digest, int], new: Collection[Digest]) -> bool:
        if self.replicate is None:
            return False
        await self.replicate(sizes)
        return (await self._evictor.drop_spare(new, Pressure.BLOCKED)).blobs > 0

    async def make_room(
        self, lacking: Callable[[], int], pressure: Pressure = Pressure.BLOCKED
    ) -> None:
        """Delete until no bytes are ``lacking``, or nothing else may go. The caller measures."""
        if lacking() <= 0 or self._loop is None:
            return
        try:
            async with asyncio.timeout(WAIT_S):
                if pressure >= Pressure.FULL and await self._is_cheaply_made(lacking):
                    return
                collected = self._garbage_collected
                self._garbage_wanted.set()
                await _wait(collected, GARBAGE_FIRST_S)
                async with self._lock:
                    await self._evict(lacking, pressure)
                while pressure >= Pressure.FULL and await self._partials.shed(lacking()):
                    pass
                if lacking() > 0 and pressure == Pressure.BLOCKED:
                    await _wait(collected, GARBAGE_WAIT_S)
        except (Error, OSError) as error:
            log.warning("no room was made", why=str(error) or "it took too long")

    async def _is_cheaply_made(self, lacking: Callable[[], int]) -> bool:
        """Drop what readers of streamed files have passed, and move blobs to added disks."""
        await self._partials.shed(lacking(), only_streamed=True)
        while (before := lacking()) > 0 and await self._mover.move_some(before):
            if lacking() >= before:
                break
        return lacking() <= 0

    async def _evict(self, lacking: Callable[[], int], pressure: Pressure) -> None:
        began_s = time.monotonic()
        if lacking() <= 0 or began_s < self._exhausted_s.get(pressure, 0.0):
            return
        ahead = self._local.working_bytes() // 2  # The next writes need not wait again.
        levels = sorted({min(each, pressure) for each in (Pressure.HIGH, Pressure.FULL, pressure)})
        for level in levels:
            for is_last_try in (False, True):
                began_s = time.monotonic()
                done = await self._evictor.evict(lambda: lacking() + ahead, level)
                if lacking() <= 0:
                    return
                if is_last_try or not done.met_fresh_blobs or pressure == Pressure.LOW:
                    break
                await asyncio.sleep(JUST_USED_S)
        # Those that have queued behind this write need not each scan the store again.
        self._exhausted_s[pressure] = 2 * time.monotonic() - began_s

    async def _collect_when_wanted(self) -> None:
        while True:
            await self._garbage_wanted.wait()
            self._garbage_wanted.clear()
            collected, self._garbage_collected = self._garbage_collected, asyncio.Event()
            try:
                await self._collect()
            except (Error, OSError) as error:
                log.warning("garbage is not collected", why=str(error))
            collected.set()

    async def _collect(self) -> None:
        began_s = time.monotonic()
        if began_s >= self._full_collection_due_s:
            try:
                await self._collector.collect(grace_s=SCARCE_GRACE_S, uploads_kept_s=GRACE_S)
            finally:
                self._full_collection_due_s = began_s + REST_FACTOR * (time.monotonic() - began_s)
        elif self._local.rules.replaced():
            await self._collector.collect_replaced(GRACE_S)

    async def _watch_disks(self) -> None:
        levels = {Pressure.BLOCKED: self._lacking_for_jobs, Pressure.LOW: self._lacking_for_ease}
        due_s = {Pressure.BLOCKED: 0.0, Pressure.LOW: time.monotonic() + 10 * REST_S}
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            for pressure, lacking in levels.items():
                if (began_s := time.monotonic()) >= due_s[pressure] and lacking() > 0:
                    await self.make_room(lacking, pressure)
                    if lacking() > 0:
                        rest_s = REST_S + REST_FACTOR * (time.monotonic() - began_s)
                        due_s[pressure] = began_s + rest_s * (10 if pressure == Pressure.LOW else 1)

    def _lacking_for_jobs(self) -> int:
        """Containers write without asking, so half of the working room is kept free for them."""
        wanted = self._cas.reserve_bytes + self._local.working_bytes() // 2
        return wanted - self._cas.space().free_bytes

    def _lacking_for_ease(self) -> int:
        space = self._cas.space()
        return min(space.total_bytes // SCARCE_SHARE, SCARCE_BYTES_MAX) - space.free_bytes

    async def _watch_replaced(self) -> None:
        """Collect replaced checkpoints before a job's next one finds the disk full."""
        seen: list[str] = []
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            if (replaced := self._local.rules.replaced()) == seen:
                continue
            seen, began_s = replaced, time.monotonic()
            size = await self._local.in_thread(self._size_of, replaced)
            if size * REPLACED_SHARE > self._cas.space().free_bytes:
                with contextlib.suppress(Error, OSError):  # Pressure brings the next try.
                    await self._collector.collect_replaced(GRACE_S)
            await asyncio.sleep(min(REST_FACTOR * (time.monotonic() - began_s), REST_S))

    def _size_of(self, names: Collection[str]) -> int:
        total = 0
        for name in names:
            with contextlib.suppress(BlobMissingError):
                total += self._cas.size(Digest(name))
        return total


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
