"""Looks after the containers whose reads wait for a holder that is away, or for room on the disk.

The guard says in a container's log what it waits for. After ``limits.read_wait_s`` it ends jobs and
functions' containers, which run again without using a retry. Other containers hold somebody's
session, so they stay, and only their read fails.

Only jobs wait for room, because the owner of a session may have come to delete files. When that
wait ends, the read fails. A job that has filled the disk itself would otherwise run again for ever.

The guard also tells a container when one of its volumes does not fit the host's disk.

A request to hostd-fs names at most one thread. Other readers of the same file wait inside the
kernel. The guard takes a container for such a reader if it mounts the blob, and one of its threads
has been blocked for some seconds.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from hostd.errors import ConnectionError, Error, StorageFullError
from hostd.fs import ImageStore
from hostd.fs.fetching.away import HolderAwayError, not_answering
from hostd.fs.fetching.waiting_reads import WaitingRead
from hostd.ids import Digest, ImageId
from hostd.runtime.allocation import Allocation, Allocations
from hostd.runtime.container import Container
from hostd.shared.units import spell_limit

CHECK_EVERY_S: Final = 1.0
BLOCKED_S: Final = 3.0
"""A shorter wait is no news, and may be one for the disk."""
READERS_KNOWN_S: Final = 3 * BLOCKED_S
"""The seconds that the guard needs to find all readers of a file, also those in the kernel."""
GRACE_MAX_S: Final = 60.0
STOPPING_S: Final = 20.0
_WATCHED_ERRORS: Final = (HolderAwayError, StorageFullError)
_SWITCHES: Final = re.compile(rb"^voluntary_ctxt_switches:\t(\d+)", re.MULTILINE)


@dataclass(eq=False, slots=True)
class _Reader:
    """A container that may wait for a read."""

    allocation: Allocation
    container: Container
    threads: Collection[int] = ()
    blocked_since_s: dict[tuple[int, bytes], float] = field(default_factory=dict)
    """By a thread's id and its count of context switches, which stands still while it sleeps."""
    has_blob: dict[Digest, bool] = field(default_factory=dict)
    notified_causes: set[type[Error]] = field(default_factory=set)

    def notify_once(self, cause: Error, text: str) -> None:
        """Write a line to the container's log, unless it has one about this kind of error."""
        if type(cause) not in self.notified_causes:
            self.notified_causes.add(type(cause))
            self.container.note(text)

    @property
    def runs_again(self) -> bool:
        return self.allocation.held.kind in ("job", "function")

    @property
    def outlives_kill(self) -> bool:
        killed_at_s = self.container.killed_at_s
        return killed_at_s is not None and time.monotonic() - killed_at_s > BLOCKED_S


class ReadGuard:
    """Watches the waiting reads and the oversized volumes of one host."""

    def __init__(
        self, allocations: Allocations, images: ImageStore, limit_s: Callable[[], float]
    ) -> None:
        self._allocations = allocations
        self._images = images
        self._limit_s = limit_s
        self._waiting = allocations.fs.reader.fetcher.waiting
        self._oversized = allocations.fs.reader.fetcher.oversized
        self._readers: dict[Container, _Reader] = {}
        self._warned: set[Container] = set()
        """The containers that have been told that a volume does not fit."""

    async def run(self) -> None:
        """Work until cancelled."""
        try:
            while True:
                self._waiting.limit_s = self._limit_s() + 2 * GRACE_MAX_S
                await asyncio.sleep(CHECK_EVERY_S)
                reads = [e for e in self._waiting.reads if isinstance(e.error, _WATCHED_ERRORS)]
                if reads:
                    await self._check(reads)
                else:
                    self._readers.clear()
                self._warn_of_oversized_volumes()
        finally:
            # The daemon stops its containers, and must not wait long for one that cannot die.
            self._waiting.limit_s = STOPPING_S
            for read in self._waiting.reads:
                read.since_s = time.monotonic()

    def _warn_of_oversized_volumes(self) -> None:
        self._warned = {each for each in self._warned if each.is_running}
        if not self._oversized:
            return
        for allocation in self._allocations.unclosed.values():
            container = allocation.container
            if container is None or not container.is_running or container in self._warned:
                continue
            if images := self._images_of(allocation).intersection(self._oversized):
                self._warned.add(container)
                container.note(
                    f"a volume does not fit this host: {self._oversized[min(images)]}."
                    " The rest is fetched file by file, which is slow; read the files in the order"
                    " of their names, pack them into shards, or use a host with a larger disk"
                )

    async def _check(self, reads: Collection[WaitingRead]) -> None:
        self._readers = {
            each.container: self._readers.get(each.container) or _Reader(each, each.container)
            for each in self._allocations.unclosed.values()
            if each.container is not None and each.container.is_running
        }
        waiters: dict[WaitingRead, list[_Reader]] = {each: [] for each in reads}
        for reader in self._readers.values():
            images = self._images_of(reader.allocation)
            for read in await asyncio.to_thread(self._awaited, reader, images, reads):
                waiters[read].append(reader)
        for read, readers in waiters.items():
            if read not in self._waiting.reads:
                continue
            if isinstance(read.error, HolderAwayError):
                self._decide(read, readers, read.error.holders)
            elif isinstance(read.error, StorageFullError):
                self._decide_on_full_disk(read, readers)

    def _images_of(self, allocation: Allocation) -> set[ImageId]:
        """A workspace also reads versions that are no layers of its roots, as in /jobs."""
        images = self._allocations.fs.images_of(allocation.root_names())
        if (attachments := self._allocations.attachments) is not None:
            for volume in attachments.followed(allocation.lender_id or allocation.id):
                images.update(volume.images)
        return images

    def _awaited(
        self, reader: _Reader, images: Collection[ImageId], reads: Collection[WaitingRead]
    ) -> list[WaitingRead]:
        """Return the reads for which a container waits. Blocks."""
        now_s = time.monotonic()
        threads = reader.threads = _threads_of(reader.container)
        blocked = filter(None, map(_blocked_state, threads))
        reader.blocked_since_s = {key: reader.blocked_since_s.get(key, now_s) for key in blocked}
        if now_s - min(reader.blocked_since_s.values(), default=now_s) < BLOCKED_S:
            return [each for each in reads if each.thread_id in threads]
        if unknown := {each.blob for each in reads} - reader.has_blob.keys():
            mounted: set[Digest] = set()
            for image in images:
                with contextlib.suppress(Error, OSError):  # The container has just ended.
                    mounted |= unknown.intersection(self._images.blobs(image))
            reader.has_blob.update({blob: blob in mounted for blob in unknown})
        return [each for each in reads if each.thread_id in threads or reader.has_blob[each.blob]]

    def _decide(self, read: WaitingRead, readers: Collection[_Reader], away: list[str]) -> None:
        waited_s = time.monotonic() - read.since_s
        if waited_s < BLOCKED_S:
            return
        for reader in readers:
            then = "the work is queued again" if reader.runs_again else "the read fails"
            reader.notify_once(
                read.error,
                f"a read waits for its data: {not_answering(away)};"
                f" after {spell_limit(self._limit_s())} {then}",
            )
        # A container that waits behind another one's request cannot die before that is answered.
        is_urgent = any(each.outlives_kill for each in readers)
        if waited_s < self._limit_s() and not is_urgent:
            return
        # Work that runs again is killed first, so that it never acts on the failure of the read.
        running = [e for e in readers if e.runs_again and e.container.killed_at_s is None]
        for reader in running:
            _requeue(reader, away, 0 if is_urgent else GRACE_MAX_S)
        read.is_given_up = not running

    def _decide_on_full_disk(self, read: WaitingRead, readers: Collection[_Reader]) -> None:
        waited_s = time.monotonic() - read.since_s
        if waited_s < READERS_KNOWN_S:
            return
        # A job that waits for another file of the same image must not hold up a session's read.
        requesters = [each for each in readers if read.thread_id in each.threads] or readers
        has_job = any(each.allocation.held.kind == "job" for each in requesters)
        outcome = f"waits for up to {spell_limit(self._limit_s())}" if has_job else "fails"
        for reader in requesters:
            reader.notify_once(
                read.error,
                f"a read {outcome}, because its file must be fetched and the host's disk is"
                " full; hostctl disk shows what takes the space",
            )
        is_urgent = any(each.outlives_kill for each in readers)
        read.is_given_up = not has_job or is_urgent or waited_s >= self._limit_s()


def _requeue(reader: _Reader, away: list[str], grace_s: float) -> None:
    why = f"its data is away: {not_answering(away)}"
    if reader.allocation.requeue is not None:
        reader.allocation.requeue(why, grace_s)
    else:
        hint = "it runs again when its data is back"
        reader.container.shortage = ConnectionError(why, hint=hint, away=away)
        reader.container.kill()


def _threads_of(container: Container) -> set[int]:
    threads: set[int] = set()
    for pid in container.cgroup.processes():
        with contextlib.suppress(OSError):
            threads.update(map(int, os.listdir(f"/proc/{pid}/task")))
    return threads


def _blocked_state(thread_id: int) -> tuple[int, bytes] | None:
    """Return a thread's id and its count of context switches, if it waits for a file system."""
    try:
        status = Path(f"/proc/{thread_id}/status").read_bytes()
        place = Path(f"/proc/{thread_id}/wchan").read_bytes()
    except OSError:
        return None
    # A thread that waits for its own request to FUSE is in the state S until a signal comes.
    if b"\nState:\tD" in status or place.startswith(b"request_wait_answer"):
        return thread_id, b"".join(_SWITCHES.findall(status))
    return None
