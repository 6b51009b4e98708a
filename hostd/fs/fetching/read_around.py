"""Fetch small files in batches once the readers of a mounted image or volume have missed many.

A miss takes as long as some twenty files of a batch, and far longer beyond a long link.

- An epoch of training reads every file of a volume, in random order, so nothing can be guessed from
  the order of its reads. The transfer of all small files begins after one file in 400, when the
  misses have cost about a twentieth of what it will.
- A start reads a small part of an image or a submitted directory. There, each miss brings one batch
  of its neighbours (``neighbours.py``).
- Of a volume that exceeds the disk, as much as fits is transferred. After that, a miss brings its
  neighbours only if the files are read in order, because others would be evicted before their turn.

This serves work that was not staged (``prefetch.py``): functions, sandboxes, workspaces, jobs
without GPUs, and everything on a cloud instance.

Concurrency: on the daemon's loop; the watch and its transfers are tasks of the fetcher.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any, Final

from hostd.errors import Error, NotFoundError
from hostd.fs.fetch import Fetcher
from hostd.fs.fetching.neighbours import Neighbours
from hostd.fs.fetching.prefetch import BLOCK_BYTES, Prefetcher, is_running
from hostd.fs.garbage import GarbageRoots
from hostd.fs.image import ImageStore
from hostd.ids import Digest, ImageId
from hostd.log import get_logger
from hostd.model.staging import DataSet

log = get_logger(__name__)

SMALL_BYTES_MAX: Final = 1 << 20
"""For a larger file a round trip is little beside the transfer, so read-around leaves it out."""
MISSES_MIN: Final = 16
MISSED_SHARE: Final = 0.0025
"""A volume's transfer begins after so many misses, and this share of its absent small files."""
BATCHES_MAX: Final = 8
"""At most so many batches of neighbours are under way for one image."""
WATCH_S: Final = 1.0
"""How often read-around checks what is mounted."""


@dataclass(slots=True)
class _Watched:
    """A mounted image or volume."""

    is_volume: bool
    absent: dict[Digest, int] = field(default_factory=dict)
    """The small files of a volume for which its transfer is meant."""
    neighbours: Neighbours | None = None
    """A volume has these only if it exceeds the disk."""
    misses: int = 0
    transfer: asyncio.Task[None] | None = None
    tasks: set[asyncio.Task[None]] = field(default_factory=set)


class ReadAround:
    """Fetches the small files of mounted images together, once readers have missed many."""

    def __init__(
        self,
        images: ImageStore,
        fetcher: Fetcher,
        prefetcher: Prefetcher,
        roots: GarbageRoots,
        may_lack: Callable[[ImageId], bool] = lambda _: True,
    ) -> None:
        """``roots`` names the mounted images. ``may_lack`` spares complete ones a walk."""
        self._images = images
        self._fetcher = fetcher
        self._prefetcher = prefetcher
        self._roots = roots
        self._may_lack = may_lack
        self._watched: dict[ImageId, _Watched] = {}
        self._misses = 0
        """The misses since the mounted images were last looked at."""
        self._has_missed = asyncio.Event()
        self._watching: asyncio.Task[None] | None = None

    def note_miss(self, d: Digest) -> None:
        """A reader waits for this blob; see ``Fetcher.on_miss``."""
        for image, watched in self._watched.items():
            if d in watched.absent:
                self._count(image, watched)
            elif watched.neighbours is not None and d in watched.neighbours:
                self._bring_neighbours(watched, watched.neighbours, d)
                return
        self._misses += 1
        if self._misses >= MISSES_MIN:
            self._has_missed.set()
            if not is_running(self._watching):
                self._watching = self._fetcher.spawn(self._watch())

    async def _watch(self) -> None:
        """Follow the mounts for as long as one of them is watched."""
        try:
            while True:
                has_missed = self._misses >= MISSES_MIN
                if has_missed:
                    self._misses = 0
                self._has_missed.clear()
                mounted = await self._mounted()
                for image in self._watched.keys() - mounted.keys():
                    self._forget(image)
                for image, is_volume in mounted.items():
                    is_new = has_missed and image not in self._watched
                    if is_new and (is_volume or self._may_lack(image)):
                        with contextlib.suppress(Error):  # Its index is away, or it is gone.
                            self._watched[image] = await self._look_at(image, is_volume=is_volume)
                if not self._watched:
                    return
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self._has_missed.wait(), WATCH_S)
        finally:
            for image in list(self._watched):
                self._forget(image)

    async def _mounted(self) -> dict[ImageId, bool]:
        """Return the mounted images, and for each whether it is a volume."""
        found = {}
        for image in (await self._roots.needed()).cached_images:
            with contextlib.suppress(NotFoundError):  # It is about to be fetched.
                manifest = self._images.manifest(image)
                if not manifest.owned_copy:
                    found[image] = bool(manifest.volume)
        return found

    def _forget(self, image: ImageId) -> None:
        for task in self._watched.pop(image).tasks:
            task.cancel()
        self._fetcher.oversized.pop(image, None)

    async def _look_at(self, image: ImageId, *, is_volume: bool) -> _Watched:
        if not is_volume:
            return _Watched(is_volume=False, neighbours=await self._neighbours_in(image))
        lacking = await self._prefetcher.lacking(DataSet(image))
        small = {d: size for d, size in lacking.items() if size <= SMALL_BYTES_MAX}
        return _Watched(is_volume=True, absent=small)

    async def _neighbours_in(self, image: ImageId) -> Neighbours:
        files = await self._prefetcher.absent_files(image)
        small = (each for each in files if each[2] <= SMALL_BYTES_MAX)
        return await asyncio.to_thread(Neighbours, small)

    def _spawn(
        self, watched: _Watched, work: Coroutine[Any, Any, None]
    ) -> asyncio.Task[None] | None:
        task = self._fetcher.spawn(work)
        if task is not None:
            watched.tasks.add(task)
            task.add_done_callback(watched.tasks.discard)
        return task

    def _bring_neighbours(self, watched: _Watched, neighbours: Neighbours, d: Digest) -> None:
        if watched.is_volume:
            is_worth_it = neighbours.is_read_in_order(d)
        else:  # A guess must not displace what is on the disk.
            is_worth_it = self._prefetcher.room_bytes() > BATCHES_MAX * SMALL_BYTES_MAX
        if not is_worth_it or len(watched.tasks) >= BATCHES_MAX:
            return
        batch = neighbours.take(d, only_later=watched.is_volume)
        if batch and (task := self._spawn(watched, self._fetcher.fetch_guessed(list(batch)))):
            task.add_done_callback(lambda _: neighbours.settle(batch))

    def _count(self, image: ImageId, volume: _Watched) -> None:
        volume.misses += 1
        is_due = volume.misses >= max(MISSES_MIN, MISSED_SHARE * len(volume.absent))
        if is_due and not is_running(volume.transfer):
            volume.misses = 0
            volume.transfer = self._spawn(volume, self._transfer(image, volume))

    async def _transfer(self, image: ImageId, volume: _Watched) -> None:
        """After a failure, further misses begin it again."""
        wanted = volume.absent
        if problem := self._prefetcher.shortage(sum(wanted.values()), len(wanted)):
            log.info("volume does not fit the disk", image=image, why=problem)
            self._fetcher.oversized[image] = problem
            volume.neighbours = await self._neighbours_in(image)
            wanted = _first_files(wanted, self._prefetcher.room_bytes())
            volume.absent = {}  # It is not tried again, since the disk would only be fuller.
        await self._fetcher.fetch_all(wanted)
        log.info("small files of a volume are here", image=image, files=len(wanted))
        volume.absent = {}


def _first_files(sizes: dict[Digest, int], room_bytes: int) -> dict[Digest, int]:
    """Return as many of the first files as fit."""
    found = {}
    for d, size in sizes.items():
        room_bytes -= size + BLOCK_BYTES
        if room_bytes < 0:
            break
        found[d] = size
    return found
