"""Fetch whole volumes and images before they are read, and report how much of them is missing.

A blob that is fetched when it is read costs a round trip, and its reader waits. A transfer in
batches costs a small part of that for each file. The leader orders one when it expects a job on
this host (``scheduler/staging.py``). An order lasts for LEASE_S, so a transfer ends by itself when
its leader is lost. None begins unless what is missing fits the disk. Readers never depend on one.

Concurrency: all methods run on the daemon's loop, and background work in tasks of the fetcher.
"""

from __future__ import annotations

import asyncio
import math
import os
import time
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

import msgspec

from hostd.errors import ConnectionError, Error, NotFoundError, StorageFullError, TimeoutError
from hostd.fs.arrival import have_index
from hostd.fs.fetch import Fetcher
from hostd.fs.image import ImageManifest, ImageStore
from hostd.fs.sources import may_return
from hostd.fs.versions.census import Census
from hostd.ids import Digest, ImageId
from hostd.log import get_logger
from hostd.model.staging import DataSet, DataState, Presence, StagingOrder, StagingReport
from hostd.shared.units import spell_memory

log = get_logger(__name__)

LEASE_S: Final = 10.0
"""The leader repeats its order every second."""
ANSWER_S: Final = 0.2
"""An answer waits so long for checks under way, which take milliseconds unless a volume is huge."""
RECHECK_S, RECHECK_FACTOR = 2.0, 20
"""A result is checked again after so long, or after so many times as long as its check took."""
FORGET_S: Final = 300.0
"""The census trusts a blob that it has seen for so long; eviction may have taken it since."""
SAMPLED_BLOBS_MIN, SAMPLE_BLOBS = 50_000, 1_000
"""A job does not wait for a look at each of so many files. What the sample misses is fetched when
it is read."""
RETRY_S: Final = 1.0
"""While a host that has the data is expected back."""
FAILED_S: Final = 30.0
"""A transfer that has failed is not begun again for so long."""
KNOWN_MAX: Final = 256
ROOM_SHARE: Final = 0.8
"""Of the free disk and of the store's budget, which transfers may take. Jobs write too."""
BLOCK_BYTES: Final = 4_096
"""Allowed for each file besides its size, since the disk is allocated in blocks."""


@dataclass(slots=True)
class _Entry:
    """What is known of a data set, and the check or transfer that is under way."""

    presence: Presence = field(default_factory=lambda: Presence("checking"))
    valid_until_s: float = -math.inf
    check: asyncio.Task[None] | None = None
    transfer: asyncio.Task[None] | None = None


class Prefetcher:
    """Answers the leader's staging orders, and runs their transfers."""

    def __init__(self, images: ImageStore, fetcher: Fetcher, *, budget_bytes: int = 0) -> None:
        """``budget_bytes`` is that of the store; 0 is no limit."""
        self._images = images
        self._cas = images.cas
        self._fetcher = fetcher
        self._budget_bytes = budget_bytes
        self._census = Census(images, self._cas.has)
        self._forgetting: asyncio.TimerHandle | None = None
        self._entries: dict[DataSet, _Entry] = {}
        """The one that was asked about last comes last."""
        self._lease: asyncio.TimerHandle | None = None

    async def stage(self, order: StagingOrder) -> StagingReport:
        """Begin and end transfers as ordered, and report on the data sets that were asked about."""
        self._end_transfers(keep=order.wanted)
        if self._lease is not None:
            self._lease.cancel()
        self._lease = asyncio.get_running_loop().call_later(LEASE_S, self._end_transfers)
        entries = [self._entry(each, is_wanted=each in order.wanted) for each in order.asked]
        if first := [e.check for e in entries if e.check and e.presence.state == "checking"]:
            await asyncio.wait(first, timeout=ANSWER_S)
        return StagingReport([each.presence for each in entries])

    def _entry(self, data: DataSet, *, is_wanted: bool) -> _Entry:
        entry = self._entries[data] = self._entries.pop(data, _Entry())
        if len(self._entries) > KNOWN_MAX:
            del self._entries[next(iter(self._entries))]
        if is_running(entry.transfer) or is_running(entry.check):
            return entry
        if is_wanted and entry.presence.state == "absent":
            entry.presence = msgspec.structs.replace(entry.presence, state="fetching")
            entry.transfer = self._fetcher.spawn(self._transfer(data, entry))
        elif entry.valid_until_s < time.monotonic():
            entry.check = self._fetcher.spawn(self._check(data, entry))
        return entry

    def _end_transfers(self, keep: Collection[DataSet] = ()) -> None:
        """What has arrived stays, so a later transfer goes on from there."""
        for data, entry in self._entries.items():
            if entry.transfer is not None and data not in keep and entry.transfer.cancel():
                left = entry.presence
                entry.presence = Presence("absent", left.lacking_bytes, left.lacking_files)
                entry.transfer = None

    async def _check(self, data: DataSet, entry: _Entry) -> None:
        begun_s = time.monotonic()
        try:
            manifest = await self._manifest(data.image)
            if is_exact := self._cas.has(Digest(manifest.index)):
                lacking = await self.lacking(data, may_sample=True)
                size, files = sum(lacking.values()), len(lacking)
            else:  # An index is large, and every host is asked: only a transfer fetches it.
                size, files = manifest.size_bytes, manifest.entries
            is_known = is_exact or not data.directory
            problem = self.shortage(size, files, beside=entry) if is_known else ""
            state: DataState = "no_room" if problem else "absent" if files else "present"
            entry.presence = Presence(state, size, files, problem=problem)
        except (Error, OSError) as error:
            entry.presence = Presence("failed", problem=_words(error))
        took_s = time.monotonic() - begun_s
        entry.valid_until_s = time.monotonic() + max(RECHECK_S, RECHECK_FACTOR * took_s)

    async def _manifest(self, image: ImageId) -> ImageManifest:
        try:
            return await asyncio.to_thread(self._images.manifest, image)
        except NotFoundError:
            text = await self._fetcher.fetch_manifest(image)
            return msgspec.json.decode(text, type=ImageManifest)

    async def lacking(self, data: DataSet, *, may_sample: bool = False) -> dict[Digest, int]:
        """Return the absent blobs of a data set with their sizes; errors as ``have_index``.

        With ``may_sample``, a few small files of a huge volume may be overlooked.
        """
        await self._prepare_census(data.image)
        below = os.fsencode(data.directory)

        def look() -> dict[Digest, int]:
            only_patches = may_sample and not below.strip(b"/") and self._seems_here(data.image)
            return self._census.lacking(data.image, below=below, only_patches=only_patches)

        return await asyncio.to_thread(look)

    async def absent_files(self, image: ImageId) -> list[tuple[bytes, Digest, int]]:
        """Return the path, blob and size of each absent file; errors as ``have_index``."""
        await self._prepare_census(image)
        return await asyncio.to_thread(self._census.absent_files, image)

    async def _prepare_census(self, image: ImageId) -> None:
        await have_index(self._images, self._fetcher, image)
        if self._forgetting is None:
            self._forgetting = asyncio.get_running_loop().call_later(FORGET_S, self._forget)

    def _seems_here(self, image: ImageId) -> bool:
        """Return whether an index is huge, and its big files and a sample of the rest are here."""
        base = self._images.base_of(image)
        manifest = self._images.manifest(base)
        if manifest.blobs < SAMPLED_BLOBS_MIN:
            return False
        names = self._images.open_index(base).sample_blobs(SAMPLE_BLOBS)
        if len(names) < SAMPLE_BLOBS // 4:
            return False
        names.update(Digest(each.digest) for each in manifest.big_files)
        return all(map(self._cas.has, names))

    def _forget(self) -> None:
        self._forgetting = None
        self._census.forget()

    def room_bytes(self, *, beside: _Entry | None = None) -> int:
        """Return how much more may be fetched ahead beside the other transfers."""
        free = self._cas.space().free_bytes - self._cas.reserve_bytes
        others = (e for e in self._entries.values() if e is not beside and is_running(e.transfer))
        room = ROOM_SHARE * min(free, self._budget_bytes or free)
        return max(int(room) - sum(each.presence.lacking_bytes for each in others), 0)

    def shortage(self, size: int, files: int, *, beside: _Entry | None = None) -> str:
        """Say why so much more does not fit beside the other transfers; empty if it fits."""
        room = self.room_bytes(beside=beside)
        if not files or size + files * BLOCK_BYTES <= room:
            return ""
        needed, there = spell_memory(math.ceil(size / 2**20)), spell_memory(room >> 20)
        return f"{needed} are missing, and {there} of its disk can be used for that"

    async def _transfer(self, data: DataSet, entry: _Entry) -> None:
        """Ends when the data is here, when it cannot be had, or with the leader's order."""
        while True:
            try:
                entry.presence = await self._fetch(data, entry)
                break
            except (Error, OSError) as error:
                left = entry.presence.lacking_bytes, entry.presence.lacking_files
                if not _may_pass(error):
                    log.warning("data is not staged", image=data.image, why=str(error))
                    is_full = isinstance(error, StorageFullError)
                    state: DataState = "no_room" if is_full else "failed"
                    entry.presence = Presence(state, *left, problem=_words(error))
                    break
                entry.presence = Presence("fetching", *left, problem=_words(error))
            await asyncio.sleep(RETRY_S)
        is_here = entry.presence.state == "present"
        entry.valid_until_s = time.monotonic() + (RECHECK_S if is_here else FAILED_S)

    async def _fetch(self, data: DataSet, entry: _Entry) -> Presence:
        lacking = await self.lacking(data)
        size, files = sum(lacking.values()), len(lacking)
        if problem := self.shortage(size, files, beside=entry):
            return Presence("no_room", size, files, problem=problem)
        self._images.note_use(data.image)  # Eviction takes the images used longest ago first.
        entry.presence = Presence("fetching", size, files, problem=entry.presence.problem)
        begun_s = time.monotonic()

        def arrived(more_bytes: int, more_files: int) -> None:
            left = max(entry.presence.lacking_bytes - more_bytes, 0)
            rate = (size - left) / max(time.monotonic() - begun_s, 1e-3)
            entry.presence = Presence(
                "fetching", left, entry.presence.lacking_files - more_files, rate
            )

        await self._fetcher.fetch_all(lacking, arrived)
        log.info("data is staged", image=data.image, files=files, size_bytes=size)
        return Presence("present")


def is_running(task: asyncio.Task[None] | None) -> bool:
    """Return whether a background task was begun and has not ended."""
    return task is not None and not task.done()


def _may_pass(error: Error | OSError) -> bool:
    """Return whether a later try may succeed, because a host was slow or is expected back."""
    if isinstance(error, TimeoutError | ConnectionError):
        return True
    return isinstance(error, Error) and may_return(error)


def _words(error: Error | OSError) -> str:
    return error.text if isinstance(error, Error) else str(error)
