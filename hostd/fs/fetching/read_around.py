"""Fetch all small files of a mounted volume once its readers have missed many of them.

An epoch of training reads every file, in random order, so nothing can be guessed from the order of
its reads. A miss takes as long as some twenty files of a batch. So the transfer begins after one
file in 400, when the misses have cost about a twentieth of what it will. This serves work that was
not staged (``prefetch.py``): functions, sandboxes, workspaces, jobs without GPUs, and everything on
a cloud instance.

Concurrency: on the daemon's loop; the watch and its transfers are tasks of the fetcher.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from hostd.errors import NotFoundError
from hostd.fs.fetch import Fetcher
from hostd.fs.fetching.prefetch import Prefetcher, is_running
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
"""Read-around begins when so many of a volume's absent small files, and this share, were missed."""
WATCH_S: Final = 1.0
"""How often read-around checks that its volume is still mounted."""


@dataclass(slots=True)
class _Watched:
    """A mounted volume of which small files are absent."""

    absent: dict[Digest, int]
    misses: int = 0
    transfer: asyncio.Task[None] | None = None


class ReadAround:
    """Fetches the small files of a mounted volume together, once readers have missed many."""

    def __init__(
        self,
        images: ImageStore,
        fetcher: Fetcher,
        prefetcher: Prefetcher,
        roots: GarbageRoots,
    ) -> None:
        """``roots`` names the images that are mounted."""
        self._images = images
        self._fetcher = fetcher
        self._prefetcher = prefetcher
        self._roots = roots
        self._missed: list[Digest] = []
        self._has_missed = asyncio.Event()
        self._watching: asyncio.Task[None] | None = None

    def note_miss(self, d: Digest) -> None:
        """A reader waits for this blob; see ``Fetcher.on_miss``."""
        if len(self._missed) < MISSES_MIN:
            self._missed.append(d)
        if len(self._missed) == MISSES_MIN:
            self._has_missed.set()
            if not is_running(self._watching):
                self._watching = self._fetcher.spawn(self._watch())

    async def _watch(self) -> None:
        """Count misses for as long as a volume with absent files is mounted."""
        watched: dict[ImageId, _Watched] = {}
        try:
            while True:
                self._has_missed.clear()
                missed, self._missed = self._missed, []
                volumes = await self._volumes()
                for image in watched.keys() - volumes:
                    _cancel(watched.pop(image).transfer)
                for image in volumes:
                    if image in watched:
                        self._count(image, watched[image], missed)
                    elif missed:
                        lacking = await self._prefetcher.lacking(DataSet(image))
                        small = {d: n for d, n in lacking.items() if n <= SMALL_BYTES_MAX}
                        watched[image] = _Watched(small)
                if not watched:
                    return
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self._has_missed.wait(), WATCH_S)
        finally:
            for each in watched.values():
                _cancel(each.transfer)

    async def _volumes(self) -> set[ImageId]:
        found = set()
        for image in (await self._roots.needed()).cached_images:
            with contextlib.suppress(NotFoundError):  # It is about to be fetched.
                manifest = self._images.manifest(image)
                if manifest.volume and not manifest.owned_copy:
                    found.add(image)
        return found

    def _count(self, image: ImageId, volume: _Watched, missed: Collection[Digest]) -> None:
        volume.misses += sum(d in volume.absent for d in missed)
        is_due = volume.misses >= max(MISSES_MIN, MISSED_SHARE * len(volume.absent))
        if not is_due or is_running(volume.transfer):
            return
        volume.misses = 0
        size = sum(volume.absent.values())
        if problem := self._prefetcher.shortage(size, len(volume.absent)):
            log.info("volume is read file by file", image=image, why=problem)
            volume.absent = {}
        else:
            volume.transfer = self._fetcher.spawn(self._transfer(image, volume))

    async def _transfer(self, image: ImageId, volume: _Watched) -> None:
        """After a failure, further misses begin it again."""
        await self._fetcher.fetch_all(volume.absent)
        log.info("small files of a volume are here", image=image, files=len(volume.absent))
        volume.absent = {}


def _cancel(task: asyncio.Task[None] | None) -> None:
    if task is not None:
        task.cancel()
