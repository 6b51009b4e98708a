"""Moves blobs off the data disk when it runs short, and removes second copies on one host.

Saves link their files into the store where they lie, and a host that gets a disk late has a full
data disk. A move copies the blob, hashes the copy and syncs it before the old file goes, so a crash
leaves at worst two files.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

from blake3 import blake3

from hostd.errors import BlobCorruptError, BlobError, Error
from hostd.fs.cas import CAS
from hostd.fs.chunks import CHUNK_BYTES
from hostd.fs.disks.directory import FAN_OUT, StoreDirectory
from hostd.fs.durable import sync_directory, syncfs
from hostd.fs.reclaim.eviction import is_open
from hostd.fs.stamps import stamp_of
from hostd.fs.writer import BLOB_MODE, write_sparse
from hostd.ids import Digest, hex_of
from hostd.log import get_logger

log = get_logger(__name__)

CHECK_EVERY_S: Final = 1.0
DUPLICATES_EVERY_S: Final = 24 * 3600.0
REST_FACTOR: Final = 50
"""A scan that moved nothing is not repeated for so many times its duration."""
ROUND_BLOBS, ROUND_BYTES = 1_000, 1 << 30
"""So much shares one sync."""
OPENING_S: Final = 0.5
"""Whoever has just been told a blob's old path opens it within this time."""


class Mover:
    """Keeps the containers' part of the data disk free. Use it from the event loop."""

    def __init__(self, cas: CAS, deleted: Callable[[], Awaitable[None]]) -> None:
        """``deleted`` is awaited after removals, so that mounts let go of the files."""
        self._cas, self._disks, self._deleted = cas, cas.disks, deleted
        self._thread = ThreadPoolExecutor(1, "hostd-move")
        self._lock = asyncio.Lock()
        self._is_stopped = False

    async def run(self) -> None:
        """Work until cancelled; return at once if the store has one directory."""
        duplicates_due_s = 0.0
        try:
            while self._disks.added:
                began_s = time.monotonic()
                if not await self.move_some():
                    await asyncio.sleep(CHECK_EVERY_S + REST_FACTOR * (time.monotonic() - began_s))
                    if began_s >= duplicates_due_s:
                        duplicates_due_s = began_s + DUPLICATES_EVERY_S
                        await self.remove_duplicates()
        finally:
            self._is_stopped = True

    async def move_some(self, lacking_bytes: int = 0) -> bool:
        """Move one round of blobs if the data disk is short, and return whether any has gone."""
        loop, disks = asyncio.get_running_loop(), self._disks
        if not disks.others:
            return False
        async with self._lock:
            wanted = min(max(lacking_bytes, -self._cas.room(disks.home)), ROUND_BYTES)
            if wanted <= 0 or not any(self._cas.room(each) > 0 for each in self._targets()):
                return False
            try:
                if not (names := await loop.run_in_executor(self._thread, self._copy, wanted)):
                    return False
                await asyncio.sleep(OPENING_S)
                count = await loop.run_in_executor(self._thread, self._remove_others, names)
            except (Error, OSError) as error:
                log.warning("blobs are not moved off the data disk", why=str(error))
                return False
            finally:
                self._thread.submit(disks.moved.clear)
        await self._deleted()
        return count > 0

    async def remove_duplicates(self) -> None:
        """Keep one file of each blob, such as after a disk has returned whose blobs came anew."""
        loop, count = asyncio.get_running_loop(), 0
        for partition in range(len(FAN_OUT)):
            try:
                async with self._lock:
                    count += await loop.run_in_executor(self._thread, self._deduplicate, partition)
            except (Error, OSError) as error:
                log.warning("second copies of blobs are not removed", why=str(error))
                break
        if count:
            await self._deleted()

    def _targets(self) -> list[StoreDirectory]:
        return [each for each in self._disks.others if not self._disks.is_unwell(each)]

    def _deduplicate(self, partition: int) -> int:
        counts = Counter(name for each in self._disks.all for name in each.names(partition))
        return self._remove_others([name for name, count in counts.items() if count > 1])

    def _candidates(self) -> Iterator[tuple[Digest, int]]:
        """Yield the blobs whose move would free space, with that space."""
        home = self._disks.home
        for partition in range(len(FAN_OUT)):
            for name in home.names(partition):
                with contextlib.suppress(FileNotFoundError):
                    if _is_unused(home, name):
                        yield name, os.stat(home.file(name)).st_blocks * 512

    def _copy(self, wanted: int) -> list[Digest]:
        copies: dict[Digest, str] = {}
        with contextlib.ExitStack() as unfinished:
            for name, size in self._candidates():
                target = max(self._targets(), key=self._cas.room, default=None)
                if target is not None and size < self._cas.room(target):
                    with contextlib.suppress(BlobError, FileNotFoundError):
                        copy = _checked_copy(self._cas, name, target, lambda: self._is_stopped)
                        copies[name] = unfinished.enter_context(copy)
                        wanted -= size
                if wanted <= 0 or len(copies) == ROUND_BLOBS or self._is_stopped:
                    break
            for each in {self._disks.around(path) for path in copies.values()}:
                syncfs(each.scratch.fd)
            for name, path in copies.items():
                if self._cas.has(name):  # It may have been deleted meanwhile.
                    self._disks.moved[name] = _install(self._cas, name, path)
        return list(copies)

    def _remove_others(self, names: Sequence[Digest]) -> int:
        """Remove every file of these blobs but the first, once that is whole and on disk."""
        disks, count = self._disks, 0
        kept = {name: disks.holder(name) for name in names if self._cas.is_whole(name)}
        for each in set(kept.values()):
            syncfs(each.scratch.fd)
        for name, keeper in kept.items():
            for each in itertools.filterfalse(disks.is_unwell, disks.all):
                with disks.removing, contextlib.suppress(FileNotFoundError):
                    is_same = os.path.samefile(each.file(name), keeper.file(name))
                    if not is_same and _is_unused(each, name):
                        each.remove(name)
                        count += 1
        return count


def bring_home(cas: CAS, name: Digest) -> None:
    """Have a blob on the data disk, where it can be linked. Its other file goes later. Blocks.

    Raises:
        BlobError, StorageFullError, OSError: it is damaged, or does not fit.
    """
    home = cas.disks.home
    if cas.disks.holder(name) is not home:
        cas.check_data_disk(cas.size(name))
        with _checked_copy(cas, name, home, lambda: False) as path:
            syncfs(home.scratch.fd)
            _install(cas, name, path)
        sync_directory(home.folder(name))


def _is_unused(directory: StoreDirectory, name: Digest) -> bool:
    """Return whether nobody has the file open, or has another name for it."""
    path = Path(directory.file(name))
    own_names = 1 + os.access(directory.late_file(name), os.F_OK)
    return path.stat().st_nlink <= own_names and not is_open(path)


@contextlib.contextmanager
def _checked_copy(
    cas: CAS, name: Digest, target: StoreDirectory, is_stopped: Callable[[], bool]
) -> Iterator[str]:
    """Yield an unfinished file with the blob's bytes, and remove it unless it was renamed."""
    path, hasher = target.scratch.name(), blake3()
    try:
        with cas.path(name).open("rb", buffering=0) as old, open(path, "xb", buffering=0) as new:
            os.fchmod(new.fileno(), BLOB_MODE)
            for piece in iter(partial(old.read, CHUNK_BYTES), b""):
                if is_stopped():
                    raise InterruptedError("the daemon stops")
                hasher.update(piece)
                write_sparse(new.fileno(), piece)
        if hasher.hexdigest() != hex_of(name):
            cas.verify(name)
            raise BlobCorruptError(f"blob {name} is damaged", digest=name)
        yield path
    finally:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)


def _install(cas: CAS, name: Digest, path: str) -> StoreDirectory:
    target = cas.disks.around(path)
    os.rename(path, target.file(name))
    cas.record([(bytes.fromhex(hex_of(name)), stamp_of(os.stat(target.file(name))))])
    return target
