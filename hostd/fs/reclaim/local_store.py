"""A host's store as the collector, the evictor and other hosts share it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Final, Literal

from hostd.errors import Error
from hostd.fs.cas import WANTED_S
from hostd.fs.garbage import GarbageRoots
from hostd.fs.image import ImageStore
from hostd.fs.recent import Recent
from hostd.fs.reclaim.inventory import Inventory
from hostd.fs.reclaim.partitions import PARTITIONS, is_image, paced
from hostd.fs.reclaim.rules import DeletionRules
from hostd.idle.threads import ShrinkingThreads
from hostd.ids import Digest, ImageId

BLOCK_BYTES: Final = 512
WORKING_SHARE, WORKING_BYTES_MAX = 20, 20 << 30
"""Beyond the reserve, an owner leaves one part in so many of its disks to readers and jobs."""
CLOCK_TICK_NS: Final = 50_000_000
"""A file's times may lag behind the clock by one tick of the kernel."""
Check = Literal["name", "stamp", "hash"]
"""A blob is found if a file has its name, if that file is unchanged since it was last hashed
(``CAS.invalid``), or if its bytes still have the right hash (``CAS.unproved``)."""


class LocalStore:
    """Knows when blobs were used, what this host's own work needs, and how much room is left."""

    def __init__(self, images: ImageStore, *, budget_bytes: int = 0) -> None:
        self.images, self.cas = images, images.cas
        self.budget_bytes = budget_bytes
        self.rules = DeletionRules()
        self.roots: Sequence[GarbageRoots] = ()
        self.clock_ahead_us: Callable[[], int] = int
        """How far the machine's clock is known to be ahead; files look older by so much."""
        self.in_use = Inventory(images)
        """What the roots need, as of the last ``read_roots``."""
        self.single_blobs: frozenset[Digest] = frozenset()
        """The blobs that roots need outside any image."""
        self.root_images: frozenset[ImageId] = frozenset()
        self._confirmed = Recent(WANTED_S)
        self._synced_at_ns = self._clock_offset_ns = 0
        self._sizes: dict[int, tuple[int, int]] = {}
        self._unwritten_bytes = 0
        self._reading_roots = asyncio.Lock()
        # Writers that wait for room may fill the loop's own pool.
        self._threads = ShrinkingThreads(6, "hostd-reclaim")
        self._sync_threads = ShrinkingThreads(6, "hostd-durable")
        self._hash_threads = ShrinkingThreads(6, "hostd-prove")

    async def in_thread[T](self, call: Callable[..., T], *arguments: object) -> T:
        """Run a blocking call that stores no blob."""
        return await asyncio.get_running_loop().run_in_executor(self._threads, call, *arguments)

    async def in_sync_thread[T](self, call: Callable[..., T], *arguments: object) -> T:
        """Run a call that syncs. While syncs stall, the host can still say what it has."""
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._sync_threads, call, *arguments)

    async def read_roots(self) -> None:
        """Bring ``in_use`` up to date. Raises what a root raises."""
        async with self._reading_roots:
            needed = [await root.needed() for root in self.roots]
            self.root_images = frozenset(i for e in needed for i in e.images | e.cached_images)
            self.single_blobs = frozenset(name for each in needed for name in each.blobs)
            await self.in_thread(self.in_use.update, self.root_images, self.single_blobs)

    # --- use -------------------------------------------------------------------------------------

    def used_at_s(self, name: Digest, status: os.stat_result) -> float:
        """Return the monotonic time at which a blob was last stored, asked for or secured."""
        stored_s = time.monotonic() - (time.time_ns() - status.st_ctime_ns) / 1e9
        return max(stored_s, self.cas.wanted_at_s(name), self.secured_at_s(name))

    def secured_at_s(self, name: str) -> float:
        """Return the monotonic time at which a writer or a repair last relied on this copy."""
        return self._confirmed.seen_at_s(bytes.fromhex(name[7:]))

    def keep(self, names: Collection[str]) -> set[str]:
        """Take copies on as ones that count, and return those that are here and whole. Blocks."""
        for name in paced(names):
            with self.rules.lock:
                self.rules.keep(name)
                if is_image(name):
                    self.images.note_use(ImageId(name))
                else:
                    self._confirmed.add(bytes.fromhex(name[7:]))
        return self._whole(names)

    def confirm(self, names: Collection[str]) -> set[str]:
        """Return the copies on which another host may rely when it drops its own. Blocks."""
        found = self._whole(list(filter(self.rules.may_confirm, names)))
        self.make_durable(found)
        return {name for name in found if not self.rules.is_borrowed(name)}

    def has(self, name: str) -> bool:
        """Return whether a blob or a manifest is here, without looking at its bytes."""
        if is_image(name):
            return self.images.saved_at_ns(ImageId(name)) > 0
        return self.cas.has(Digest(name))

    async def find(self, names: Collection[str], check: Check) -> list[str]:
        """Return those that are here and pass a check. A damaged blob goes to quarantine."""
        here: list[str] = await self.in_thread(list, filter(self.has, names))
        if check == "name" or not here:
            return here
        blobs = (Digest(name) for name in here if not is_image(name))
        if check == "stamp":
            damaged = await self.in_thread(partial(self.cas.invalid, blobs, is_wanted=False))
        else:  # Hashing can take minutes, in which the host must still say what it has.
            loop = asyncio.get_running_loop()
            damaged = await loop.run_in_executor(self._hash_threads, self.cas.unproved, blobs)
        return list(set(here).difference(damaged)) if damaged else here

    def unsynced(self, names: Collection[str]) -> set[str]:
        """Return the blobs among these that were stored without a sync, as fetched ones are."""
        return set(self.cas.unsynced(Digest(name) for name in names if not is_image(name)))

    def make_durable(self, names: Collection[str]) -> None:
        """Sync the disks, unless all of these are older than the last sync. Blocks."""
        offset_ns = time.time_ns() - time.monotonic_ns()
        if abs(offset_ns - self._clock_offset_ns) > CLOCK_TICK_NS // 2:  # The clock was set.
            self._synced_at_ns, self._clock_offset_ns = 0, offset_ns
        if any(self._written_at_ns(name) >= self._synced_at_ns for name in paced(names)):
            began_ns = time.time_ns() - CLOCK_TICK_NS
            blobs = (Digest(name) for name in names if not is_image(name))
            if self.cas.sync_for(self.cas.disks.holders(blobs)):
                self._synced_at_ns = began_ns

    def _written_at_ns(self, name: str) -> int:
        if is_image(name):
            return self.images.saved_at_ns(ImageId(name))
        with contextlib.suppress(FileNotFoundError):
            return self.cas.path(Digest(name)).stat().st_ctime_ns
        return 0

    def _whole(self, names: Collection[str]) -> set[str]:
        blobs = [Digest(name) for name in names if not is_image(name)]
        found = set[str](blobs).difference(self.cas.invalid(blobs, is_wanted=False))
        for image in filter(self.has, filter(is_image, names)):
            with contextlib.suppress(Error):
                self.images.manifest(ImageId(image))
                found.add(image)
        return found

    # --- room ------------------------------------------------------------------------------------

    def working_bytes(self) -> int:
        """Return the room that owned copies leave to readers and jobs."""
        return min(self.cas.space().total_bytes // WORKING_SHARE, WORKING_BYTES_MAX)

    def room_bytes(self) -> int:
        """Return how many more bytes this host can keep for the lab. It may be negative."""
        room = self.cas.space().free_bytes - self.cas.reserve_bytes - self.working_bytes()
        return min(room, self.budget_bytes - self.estimated_bytes()) if self.budget_bytes else room

    def estimated_bytes(self) -> int:
        """Return the last ``used_bytes``, with what was written and dropped since."""
        return self._unwritten_bytes + self.cas.statistics().bytes_written

    def note_dropped(self, size: int) -> None:
        """Take deleted bytes out of the estimate."""
        self._unwritten_bytes -= size

    def used_bytes(self) -> int:
        """Measure the disk space of all blobs, complete or not. Blocks."""
        written = self.cas.statistics().bytes_written
        for number in range(PARTITIONS):
            if self._sizes.get(number, (None,))[0] != (version := self.version(number)):
                blocks = sum(status.st_blocks for _, status in self.cas.files(number))
                self._sizes[number] = version, blocks * BLOCK_BYTES
        total = sum(size for _, size in self._sizes.values())
        for name in self.images.chunks.partials():
            with contextlib.suppress(FileNotFoundError):
                total += self.images.chunks.partial_path(name).stat().st_blocks * BLOCK_BYTES
        self._unwritten_bytes = total - written
        return total

    def version(self, partition: int) -> int:
        """Return a number that stays the same only while a partition's blobs do."""
        return settled(self.cas.changed_at_ns(partition))


def settled(changed_at_ns: int) -> int:
    """Return a directory's time, or a new number while another change could get the same time."""
    is_recent = abs(time.time_ns() - changed_at_ns) < CLOCK_TICK_NS
    return -time.monotonic_ns() if is_recent else changed_at_ns
