"""Collects the garbage of the bucket or NAS, on the leader, if an admin has turned that on.

A writer that finds a blob there does not send it again, and names it in the state a little later.
No lock can order that against a deletion, because a request to a service may take effect at any
time after it was sent. So garbage goes in two steps. It is first moved into the trash, where hosts
still read it. Only when it has lain there for longer than any writer takes is the state asked
again, and the blob either deleted or put back. Ages are read from the place's own clock.
"""

from __future__ import annotations

import asyncio
import errno
import re
import secrets
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from hostd.clock import Clock, retention_lag_us, scaled
from hostd.cloud.buckets.blob_bucket import BlobBucket
from hostd.cloud.buckets.blob_place import (
    COLLECTOR_MARK,
    IMAGES,
    PROBE,
    TOP_NAMES,
    TRASH,
    Progress,
    directory_of,
    path_of,
)
from hostd.cloud.buckets.nas_directory import NASDirectory
from hostd.control.storage.external.monitor import TAKE_OVER, read_collector_mark
from hostd.errors import ConflictError, Error
from hostd.fs.garbage import GRACE_S, UPLOADS_KEPT_S
from hostd.fs.place_threads import for_all
from hostd.fs.reclaim.lab import AskNeeds, Lab, Need
from hostd.fs.reclaim.local_store import LocalStore
from hostd.fs.reclaim.partitions import PARTITIONS
from hostd.log import get_logger
from hostd.model.disk import BucketCollected, BucketCollection
from hostd.store import Store
from hostd.store.files.external_store import SetCollector

log = get_logger(__name__)

EVERY_S: Final = scaled(6 * 3_600.0)
FIRST_COUNT_S: Final = 1_800.0
COUNT_EVERY_S: Final = 24 * 3_600.0
"""Garbage that is kept is counted this rarely, because a service charges for listings."""
TRASH_MIN_S: Final = 2 * 3_600.0
"""Twice as long as ``ExternalStore.confirm`` promises that a blob stays."""
_UNFINISHED: Final = re.compile(r"(.+)\.[0-9a-f]{8}\.partial")
_OF_THE_NAS: Final = (".", "@", "#", "lost+found")
"""Snapshots, recycle bins and the like begin with these."""


@dataclass(frozen=True)
class BucketGarbage:
    """Turns the collection on and off, and runs it."""

    store: Store
    clock: Clock
    bucket: BlobBucket | None
    lab: Lab
    """Knows what the state names, and what other hosts' containers have mounted."""
    local: LocalStore
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def run(self) -> None:
        """Collect or count the garbage from time to time, until cancelled."""
        count_at_s = 0.0
        pause_s = min(FIRST_COUNT_S, EVERY_S)
        while self.bucket is not None:
            await asyncio.sleep(pause_s)
            pause_s = EVERY_S
            try:
                collector = await self.store.external_store.collector()
                if collector.token and not collector.is_restored:
                    done = await self.collect(GRACE_S + retention_lag_us() / 1e6, dry_run=False)
                    log.info("the bucket's garbage is collected", freed_bytes=done.deleted_bytes)
                elif not self.bucket.refusal and time.monotonic() >= count_at_s:
                    await self.count()
                    count_at_s = time.monotonic() + COUNT_EVERY_S
            except Error as error:
                log.warning("the bucket's garbage stays for now", why=str(error))

    async def count(self) -> None:
        """Find the size of the garbage, and abort abandoned uploads, which deletes no content."""
        await _abort_uploads(self._required(), GRACE_S)
        await self.collect(GRACE_S, dry_run=True)

    async def switch(self, wanted: BucketCollection) -> None:
        """Mark the place as this cluster's, or as nobody's.

        Raises:
            ConflictError: another cluster may use the place, or it holds other things.
        """
        bucket = self._required()
        with bucket.explaining():
            mark = await bucket.requests.run(lambda _: read_collector_mark(bucket.place))
            own = await self.store.external_store.collector()
            if mark and (mark != own.token or own.is_restored) and not wanted.takes_over:
                whose = "the cluster of the backup" if mark == own.token else "another cluster"
                raise ConflictError(f"{bucket.name} is marked as that of {whose}", hint=TAKE_OVER)
            # The mark never has a token that the state lacks, or hosts would take it for foreign.
            if wanted.is_on:
                await _check_exclusive(bucket)
            if mark:
                await _write_mark(bucket, "")
            token = secrets.token_hex(16) if wanted.is_on else ""
            await self.store.propose(
                SetCollector(at_us=self.clock.wall_us(), token=token, epoch=own.epoch)
            )
            if token:
                await _write_mark(bucket, token)
                bucket.may_have_trash = True

    async def collect(self, grace_s: float, *, dry_run: bool) -> BucketCollected:
        """Move garbage that is older than the grace period into the trash, and delete old trash."""
        bucket = self._required()
        async with self._lock:
            with bucket.explaining():
                if not dry_run:
                    await self._check_allowed(bucket)
                    await _abort_uploads(bucket, grace_s)
                # The time comes first: the needs must be newer than the end of a stay in the trash.
                now_ns = await bucket.requests.run(partial(_time_of, bucket))
                uploads_kept_s = grace_s if grace_s < GRACE_S else max(grace_s, UPLOADS_KEPT_S)
                await self.local.read_roots()
                sweep = _Sweep(
                    bucket,
                    partial(self._needed_among, await self.lab.read_needs(uploads_kept_s, ())),
                    now_ns,
                    grace_s,
                    dry_run,
                    partial(self._check_allowed, bucket),
                )
                for directory in await bucket.requests.run(partial(_directories_of, bucket)):
                    await sweep.clean(directory)
        bucket.last_count = BucketCollected(id=bucket.name, dry_run=dry_run, **sweep.sizes)
        return bucket.last_count

    async def _needed_among(self, ask: AskNeeds, names: list[str]) -> set[str]:
        needs, local = zip(names, await ask(names), strict=True), self.local
        found = {name for name, need in needs if need == Need.NEEDED}
        found.update((local.root_images | local.in_use.images).intersection(names))
        return found | await local.in_thread(local.in_use.among, names)

    def _required(self) -> BlobBucket:
        if self.bucket is None:
            raise ConflictError("the leader has no bucket", hint="set peer.bucket on all hosts")
        return self.bucket

    async def _check_allowed(self, bucket: BlobBucket) -> None:
        await self.store.barrier()
        own = await self.store.external_store.collector()
        if own.is_restored:
            text = f"the garbage of {bucket.name} is kept, because this cluster was restored"
            raise ConflictError(text, hint=TAKE_OVER)
        mark = await bucket.requests.run(lambda _: read_collector_mark(bucket.place))
        if not own.token or mark != own.token:
            raise ConflictError(
                f"{bucket.name} is not marked as this cluster's, so nothing is deleted there",
                hint="an admin turns the collection on: hostctl cas bucket-gc on",
            )


@dataclass(frozen=True)
class _Sweep:
    """One pass over the place."""

    bucket: BlobBucket
    needed_among: Callable[[list[str]], Awaitable[set[str]]]
    now_ns: int
    grace_s: float
    is_dry: bool
    check_allowed: Callable[[], Awaitable[None]]
    sizes: Counter[str] = field(default_factory=Counter)

    async def clean(self, directory: str) -> None:
        """Take both steps in one directory."""
        trash = await self.bucket.contents(TRASH + directory)
        present = await self.bucket.contents(directory)
        needed = await self.needed_among(sorted(trash | present))
        wanted_back = [name for name in trash if name in needed and name not in present]
        expired = {n for n, e in trash.items() if self._has_expired(e.mtime_ns)} - {*wanted_back}
        old = (name for name, each in present.items() if self._age_s(each.mtime_ns) > self.grace_s)
        garbage = {name for name in old if name not in needed}
        for name, entry in present.items():
            self.sizes["trash_bytes" if name in garbage else "kept_bytes"] += entry.size
            if name not in garbage and name not in needed:
                self.sizes["young_bytes"] += entry.size
        for name, entry in trash.items():
            fate = "deleted" if name in expired else "kept" if name in wanted_back else "trash"
            self.sizes[f"{fate}_bytes"] += entry.size
        if self.is_dry:
            return
        await self._apply(self.bucket.take_from_trash, wanted_back)
        if expired or garbage:
            await self.check_allowed()
        await self._apply(self._delete, expired)
        await self._apply(self._move_to_trash, garbage)
        if isinstance(self.bucket.place, NASDirectory):
            await self.bucket.requests.run(partial(self._delete_unfinished, directory))

    def _age_s(self, mtime_ns: int) -> float:
        return (self.now_ns - mtime_ns) / 1e9

    def _has_expired(self, mtime_ns: int) -> bool:
        return self._age_s(mtime_ns) > max(self.grace_s, TRASH_MIN_S)

    async def _apply(self, act: Callable[[str, Progress], object], names: Collection[str]) -> None:
        await for_all(names, lambda name: self.bucket.requests.run(partial(act, path_of(name))))

    def _delete(self, path: str, progress: Progress) -> None:
        # Another leader may have put a new file there since the listing.
        if (found := self.bucket.place.stat(TRASH + path)) and self._has_expired(found.mtime_ns):
            progress()
            self.bucket.place.remove(TRASH + path)

    def _move_to_trash(self, path: str, progress: Progress) -> None:
        try:
            self.bucket.place.move(path, TRASH + path, progress, may_keep=False)
        except OSError as error:
            if error.errno != errno.ENOENT:
                raise

    def _delete_unfinished(self, directory: str, progress: Progress) -> None:
        """Delete what hosts have left that died while they wrote."""
        for entry in self.bucket.place.entries(directory):
            progress()
            if _UNFINISHED.fullmatch(entry.name) and self._has_expired(entry.mtime_ns):
                self.bucket.place.remove(f"{directory}/{entry.name}")


async def _abort_uploads(bucket: BlobBucket, grace_s: float) -> None:
    """A host that dies during a large upload leaves parts, for which a service charges for ever."""
    try:
        now_ns = await bucket.requests.run(partial(_time_of, bucket))
        before_ns = now_ns - int(max(grace_s, TRASH_MIN_S) * 1e9)
        count = await bucket.requests.run(partial(bucket.place.abort_uploads, before_ns))
    except OSError as error:  # The keys may lack these rights, which the rest does not need.
        if not isinstance(bucket.place, NASDirectory):
            bucket.uploads_problem = error.strerror or str(error)
        return
    bucket.uploads_problem = ""
    if count:
        log.info("abandoned uploads are aborted", bucket=bucket.name, count=count)


def _directories_of(bucket: BlobBucket, _: Progress) -> list[str]:
    tops = ("blobs", f"{TRASH}blobs")
    found = {f"blobs/{each.name}" for top in tops for each in bucket.place.entries(top)}
    return [IMAGES, *sorted(found.intersection(map(directory_of, range(PARTITIONS))))]


def _time_of(bucket: BlobBucket, _: Progress) -> int:
    bucket.place.write(PROBE, b"\n")
    if (found := bucket.place.stat(PROBE)) is None:
        raise OSError(errno.EIO, "it does not show a file that was just written")
    return found.mtime_ns


async def _write_mark(bucket: BlobBucket, token: str) -> None:
    await bucket.requests.run(lambda _: bucket.place.write(COLLECTOR_MARK, f"{token}\n".encode()))


async def _check_exclusive(bucket: BlobBucket) -> None:
    """Refuse a place with other things. Backups, above all, keep their blobs in the same way."""
    for entry in await bucket.requests.run(lambda _: list(bucket.place.entries(""))):
        name = _UNFINISHED.sub(r"\1", entry.name)
        if name not in TOP_NAMES and not name.startswith(_OF_THE_NAS):
            raise ConflictError(
                f"{bucket.name} also holds {name[:80]!r}, which is no part of hostd's store",
                hint="garbage is collected only in a prefix or directory that nothing else uses",
            )
