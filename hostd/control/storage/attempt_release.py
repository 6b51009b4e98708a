"""Deletes the files of earlier attempts: when their owner asks, or this host's disk is short.

They cannot be brought back. So garbage and caches go first, and an attempt gives way only if this
host stores content of it that its task no longer needs.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from hostd.clock import Clock
from hostd.control.notify.file_alerts import raise_alert
from hostd.control.storage.leases import Leases
from hostd.errors import BlobError, Error, NotFoundError
from hostd.fs import FileSystem, StoreKeeper
from hostd.fs.reclaim.eviction import Pressure
from hostd.fs.reclaim.local_store import LocalStore
from hostd.fs.reclaim.room import REST_FACTOR
from hostd.fs.reclaim.rules import HOLD_S, REPLACED_BYTES_MIN
from hostd.ids import Digest, ImageId, is_guest, new_id
from hostd.model import EventInfo
from hostd.peer.storage.holders import Holders
from hostd.peer.storage.messages import Names
from hostd.store import History, Store
from hostd.store.files.earlier_attempts import DropAttemptFiles, Selection
from hostd.store.notifications import Event

WORTH_BYTES: Final = 1 << 20
"""An attempt's files stay if deleting them would free less than this."""
QUIET_US: Final = 86_400 * 1_000_000
"""The owner of a job is notified once in this time."""
NAMES_AT_ONCE: Final = 10_000


@dataclass
class AttemptRelease:
    """Runs on every host of the lab, on the event loop."""

    store: Store
    clock: Clock
    history: History
    fs: FileSystem
    local: LocalStore
    keeper: StoreKeeper
    holders: Holders
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    _searched: tuple[list[Selection], frozenset[ImageId]] | None = None
    _search_again_at_s: float = 0.0
    """Until then, the attempts in ``_searched`` free nothing while its images are in use here."""

    async def purge(self, job_id: str, position: int | None, who: str) -> bool:
        """Delete the earlier attempts' files of a job or a task, and return whether it had any.

        Raises:
            ConflictError: the job is kept.
        """
        selection = Selection(job_id, position)
        _, blobs = await self._content_of(selection)
        dropped, kept = await self.store.earlier_attempts.images(selection)
        why, purged = f"{who} has purged them", dropped - kept
        had_files = await self._drop(selection, blobs, why, only_expendable=False)
        await Leases(self.store, self.clock).revoke(
            job_id, lambda content: any(image in content for image in purged)
        )
        return had_files

    async def make_room(self, free_bytes: int) -> None:
        """Delete expendable attempts' files, the oldest first, until so many bytes are free."""
        cas = self.local.cas
        wanted_bytes = free_bytes + cas.refused_bytes

        def lacking() -> int:
            return wanted_bytes - cas.space().free_bytes

        if is_guest(self.holders.host_id):
            return
        async with self._lock:
            if lacking() <= 0 or not (found := await self.store.earlier_attempts.expendable()):
                return
            began_s = time.monotonic()
            await self.local.read_roots()
            search = found, self.local.root_images
            if search == self._searched and began_s < self._search_again_at_s:
                return
            await self.keeper.room.make_room(lacking, Pressure.FULL)
            if lacking() > 0 and not await self._release(found, lacking()):
                self._searched = search
                self._search_again_at_s = began_s + REST_FACTOR * (time.monotonic() - began_s)

    async def _release(self, found: list[Selection], lacking_bytes: int) -> bool:
        """Delete the first attempts that free enough, and return whether any was deleted."""
        names = {each.id: each.name for each in await self.store.hosts.all()}
        host = names.get(self.holders.host_id, self.holders.host_id)
        why = f"host {host} was short of disk space"
        deleted: set[ImageId] = set()
        for selection in found:
            if lacking_bytes <= 0:
                break
            images, blobs = await self._content_of(selection)
            size = await self.local.in_thread(self._bytes_freed_here, blobs)
            if size < WORTH_BYTES:
                continue
            dropped_at_us = self.clock.wall_us()
            if await self._drop(selection, blobs, why, only_expendable=True):
                deleted |= images
                lacking_bytes -= size
                await self._notify(selection, dropped_at_us)
        if deleted:
            await self.keeper.collect(deleted=deleted)
        return bool(deleted)

    async def _content_of(self, selection: Selection) -> tuple[set[ImageId], dict[Digest, int]]:
        """Return the images of some attempts, and the blobs that their tasks have nowhere else."""
        dropped, kept = await self.store.earlier_attempts.images(selection)
        if not dropped:
            return dropped, {}
        for image in dropped | kept:
            with suppress(Error):  # An owner has blobs of images that it has never read.
                await self.fs.have_index(image)

        def difference() -> dict[Digest, int]:
            needed = self._blobs_of(kept)
            return {name: n for name, n in self._blobs_of(dropped).items() if name not in needed}

        return dropped, await asyncio.to_thread(difference)

    def _blobs_of(self, images: Collection[ImageId]) -> dict[Digest, int]:
        found: dict[Digest, int] = {}
        for image in images:
            with suppress(NotFoundError, BlobError):
                found |= self.local.images.blob_sizes(image)
        return found

    def _bytes_freed_here(self, blobs: dict[Digest, int]) -> int:
        """A running attempt still has the files from which it has started."""
        in_use = self.local.in_use.among(list(blobs))
        has = self.local.cas.has
        return sum(size for name, size in blobs.items() if name not in in_use and has(name))

    async def _drop(
        self, selection: Selection, blobs: dict[Digest, int], why: str, *, only_expendable: bool
    ) -> bool:
        now_us = self.clock.wall_us()
        command = DropAttemptFiles(
            at_us=now_us, selection=selection, why=why, only_expendable=only_expendable
        )
        if not await self.store.propose(command):
            return False
        # Like a replaced checkpoint, this content needs no grace period on any host. Each attempt
        # that has saved it lately still holds it, and must let go.
        attempts = await self.store.jobs.attempts(selection.job_id, selection.position)
        writers: list[str] = [
            e.container_id for e in attempts if e.ended_at_us > now_us - HOLD_S * 1e6
        ]
        large: list[str] = [name for name, size in blobs.items() if size >= REPLACED_BYTES_MIN]
        for start in range(0, len(large), NAMES_AT_ONCE):
            for writer in writers or [selection.job_id]:
                await self.holders.tell_replaced(
                    Names(large[start : start + NAMES_AT_ONCE], writer)
                )
        return True

    async def _notify(self, selection: Selection, at_us: int) -> None:
        if (job := await self.store.jobs.get(selection.job_id)) is None:
            return
        earlier = self.store.earlier_attempts
        text = "; ".join(await earlier.notices(job.id, selection.position, since_us=at_us))
        trimmed = f"trimmed job {job.name} ({job.task_id(selection.position or 0)})"
        self.history.record_event(
            EventInfo(
                id=new_id("ev"),
                at_us=at_us,
                actor="hostd",
                action="Delete the files of earlier attempts for lack of disk space",
                text=trimmed,
                private_text=f"{trimmed}: {text}",
                owner=job.owner,
                user=job.owner,
                target=job.id,
                outcome="done",
                request="",
            )
        )
        event = Event("trimmed", job.id, job.name, job.owner, text, None, at_us)
        with suppress(Error):  # Making room comes first, and ``job show`` has the notice too.
            key = f"trimmed {job.id}"
            await raise_alert(self.store, self.clock, key, event, job.program.notify, QUIET_US)
