"""The chunks of all partial files as one cache, so that open files may be larger than the disk.

A partial file is never a counted copy, so its chunks may go at any time. While the disk has room,
or can get it from garbage and spare copies, they all stay. Once that fails, or if the file cannot
fit at all, the file is *streamed*: its new chunks replace old ones, and leave room for the job.

All methods run on the event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import time
from collections import Counter, OrderedDict
from collections.abc import AsyncIterator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import BinaryIO, Final
from weakref import WeakValueDictionary

from hostd.errors import BlobMissingError, StorageFullError
from hostd.fs.cas import CAS
from hostd.fs.chunks import CHUNK_BYTES, ChunkStore
from hostd.fs.disks.directory import StoreDirectory
from hostd.fs.durable import storage_errors
from hostd.fs.fetching.drop_counters import DropCounters
from hostd.fs.fetching.partial_blob import PartialBlob
from hostd.fs.fetching.threads import run_to_end
from hostd.fs.readahead import AHEAD_MAX
from hostd.idle.threads import ShrinkingThreads
from hostd.ids import Digest
from hostd.linux import libc
from hostd.log import get_logger

log = get_logger(__name__)

HEADROOM_SHARE, HEADROOM_BYTES_MAX = 4, 256 << 30
"""A streamed file leaves one part in so many of its disk free, since containers write unasked."""
CURRENT_PER_FILE: Final = 4
"""So many of the last chunks that were asked for are probably still being read."""
TIGHT_S: Final = 10.0
"""So long after an open file has lost a chunk, the next files of its data set are streamed too."""
JUST_ASKED_S: Final = 0.05
"""No chunk goes sooner after a reader was told that it is here."""

_Chunk = tuple[PartialBlob, int]


class NoRoomAhead(Exception):
    """A chunk is not read ahead, because it would displace one that is needed sooner."""


class ChunkCache:
    """Places the partial files of a store, finds room for their chunks, and drops chunks."""

    def __init__(self, cas: CAS, store: ChunkStore, timeout_s: float) -> None:
        self.blobs: dict[Digest, PartialBlob] = {}
        self._cas, self._store, self._timeout_s = cas, store, timeout_s
        self._drops = DropCounters(cas.root)
        # Each chunk that may go is in one of three queues, with the time at which it entered.
        self._passed = OrderedDict[_Chunk, float]()
        self._current = OrderedDict[_Chunk, float]()
        self._unread = OrderedDict[_Chunk, float]()
        self._open: set[PartialBlob] = set()
        self._streamed: set[PartialBlob] = set()
        self._wanted_whole: set[PartialBlob] = set()
        self._arriving = Counter[StoreDirectory]()
        """Bytes that have got room, and may not be on the disk yet."""
        self._tight_until_s = 0.0
        self._dropping = asyncio.Lock()
        self._thread = ThreadPoolExecutor(1, "hostd-drop")
        self._file_threads = ShrinkingThreads(4, "hostd-partial")
        """They create and delete files, so that a disk that hangs does not stop the loop."""
        self._file_locks = WeakValueDictionary[Digest, asyncio.Lock]()

    def find(self, d: Digest) -> PartialBlob | None:
        """Return what there is of a big blob; None if this host lacks its chunk list."""
        if d not in self.blobs and (chunks := self._store.find(d)) is not None:
            blob = self.blobs[d] = PartialBlob(self._cas, self._store, d, chunks)
            self._passed.update(((blob, number), 0.0) for number in sorted(blob.written))
        return self.blobs.get(d)

    # --- use -------------------------------------------------------------------------------------

    def note_read(self, blob: PartialBlob, number: int) -> None:
        """Record that a reader has asked for a chunk."""
        self._open.add(blob)
        if self._dequeue((blob, number)):
            self._current[blob, number] = time.monotonic()
        if (blob, number - 1) in self._current and (blob, number - 2) in self._current:
            self._passed[blob, number - 2] = self._current.pop((blob, number - 2))

    def note_closed(self, blob: PartialBlob) -> None:
        """Record that nobody reads a blob any more."""
        self._streamed.discard(blob)
        self._open.discard(blob)

    def may_stay(self, blob: PartialBlob) -> bool:
        """Return whether a file is complete, and the disk can spare it while it is open."""
        return blob.is_complete and self._cas.room(blob.directory) > 2 * _headroom(blob.directory)

    def _dequeue(self, chunk: _Chunk) -> bool:
        queues = (self._passed, self._current, self._unread)
        return any(queue.pop(chunk, None) is not None for queue in queues)

    @contextlib.asynccontextmanager
    async def filling(self, blob: PartialBlob, number: int) -> AsyncIterator[int]:
        """Yield the file's descriptor. Meanwhile no hole is punched at this chunk."""
        async with self._dropping:
            self._dequeue((blob, number))
        try:
            async with self._opened(blob) as file:
                yield file
        finally:
            if number in blob.written:
                is_ahead = number in blob.present and blob not in self._wanted_whole
                (self._unread if is_ahead else self._passed)[blob, number] = time.monotonic()

    @contextlib.asynccontextmanager
    async def kept_whole(self, blob: PartialBlob) -> AsyncIterator[None]:
        """Make room for all of a blob, and drop none of its chunks meanwhile; StorageFullError."""
        cas = self._cas
        is_misplaced = blob.exists() and cas.room(blob.directory) < blob.lacking_bytes
        if is_misplaced and cas.room(cas.directory_for(blob.chunks.size)) >= blob.chunks.size:
            async with self._file_locks.setdefault(blob.name, asyncio.Lock()):
                await run_to_end(self._file_threads, lambda: blob.path.unlink(missing_ok=True))
        within = blob.directory if blob.exists() else None
        self._wanted_whole.add(blob)
        try:
            await cas.wait_for_room(blob.lacking_bytes, within)
            async with self._opened(blob):  # Eviction spares open files.
                yield
        finally:
            self._wanted_whole.remove(blob)

    @contextlib.contextmanager
    def finishing(self, blob: PartialBlob) -> Iterator[int]:
        """Yield the descriptor of a complete file, which leaves the cache."""
        with blob.path.open("rb", buffering=0) as file:
            blob.is_finishing = True
            try:
                yield file.fileno()
            finally:
                self.forget(blob.name)

    def forget(self, d: Digest) -> None:
        """Take a blob out of the cache, because its partial file is gone."""
        if (blob := self.blobs.pop(d, None)) is not None:
            self.note_closed(blob)
            for number in blob.written:
                self._dequeue((blob, number))

    @contextlib.asynccontextmanager
    async def _opened(self, blob: PartialBlob) -> AsyncIterator[int]:
        # The lock is by name, so that no later record fills a file that a thread then replaces.
        async with self._file_locks.setdefault(blob.name, asyncio.Lock()):
            self._require_current(blob)
            file = await self._open_or_create(blob)
        with file:
            self._require_current(blob)
            if os.fstat(file.fileno()).st_size != blob.chunks.size:
                with storage_errors():
                    await run_to_end(self._file_threads, lambda: file.truncate(blob.chunks.size))
            yield file.fileno()

    async def _open_or_create(self, blob: PartialBlob) -> BinaryIO:
        if blob.exists():
            with contextlib.suppress(FileNotFoundError):
                return os.fdopen(os.open(blob.path, os.O_RDWR | os.O_CLOEXEC), "r+b", buffering=0)
        return await blob.create(self._directory_for(blob), self._file_threads)

    def _require_current(self, blob: PartialBlob) -> None:
        if self.blobs.get(blob.name) is not blob:  # Two records of one file would disagree.
            raise BlobMissingError(f"blob {blob.name} was replaced meanwhile", may_return=True)

    def _directory_for(self, blob: PartialBlob) -> StoreDirectory:
        """Return the directory that has the most room once the files under way are complete."""
        rooms = {each: self._cas.room(each) for each in self._cas.disks.writable()}
        fitting = {each: room for each, room in rooms.items() if room >= blob.lacking_bytes}
        if len(fitting) > 1:
            for other in (self._wanted_whole | self._open) - {blob}:
                if other.directory in fitting:
                    fitting[other.directory] -= other.lacking_bytes
        return max(fitting, key=fitting.__getitem__, default=self._cas.directory_for(CHUNK_BYTES))

    # --- room ------------------------------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def room(self, blob: PartialBlob, *, is_ahead: bool) -> AsyncIterator[None]:
        """Hold the room for one chunk.

        Raises:
            StorageFullError: there is none, and no chunk can go.
            NoRoomAhead: the same, if the chunk ``is_ahead`` of its reader.
        """
        directory = blob.directory
        if blob in self._wanted_whole:  # The chunks under way were allowed for.
            await self._cas.wait_for_room(min(CHUNK_BYTES, blob.lacking_bytes), directory)
        else:
            await self._make_room(blob, directory, is_ahead)
        self._arriving[directory] += CHUNK_BYTES
        try:
            yield
        finally:
            self._arriving[directory] -= CHUNK_BYTES

    async def _make_room(self, blob: PartialBlob, place: StoreDirectory, is_ahead: bool) -> None:
        cas = self._cas

        def needed() -> int:
            return self._arriving[place] + CHUNK_BYTES

        disk, room = place.disk(), cas.room(place)
        is_too_large = blob.lacking_bytes > room + disk.total_bytes - disk.free_bytes
        headroom = _headroom(place)
        if is_too_large or (room < headroom and time.monotonic() < self._tight_until_s):
            self._streamed.add(blob)
        if room < needed() and blob not in self._streamed:
            with contextlib.suppress(StorageFullError):
                await cas.wait_for_room(needed(), place)
        if cas.room(place) < needed():
            self._streamed.add(blob)
        if blob not in self._streamed:
            return
        async with self._dropping:  # Two for one: the headroom returns without a long pause.
            lacking = min(headroom + needed() - cas.room(place), 2 * CHUNK_BYTES)
            await self._drop(lacking, self._spare(), place)
        deadline_s = time.monotonic() + self._timeout_s
        while not cas.has_room(needed(), place):
            if is_ahead:
                raise NoRoomAhead
            async with self._dropping:
                has_dropped = await self._drop(CHUNK_BYTES, self._all(), place)
            if has_dropped or self._arriving[place]:
                deadline_s = time.monotonic() + self._timeout_s
            elif time.monotonic() > deadline_s or not any(self._droppable(self._all(), place, 0)):
                await cas.wait_for_room(needed(), place)
            await asyncio.sleep(0 if has_dropped else JUST_ASKED_S)

    async def shed(self, size: int, *, only_streamed: bool = False) -> int:
        """Drop up to so many bytes of chunks, and return how many. A second call may find more."""
        if size <= 0:
            return 0
        for d in list(self._store.partials()):  # An earlier daemon's files may still be open.
            self.find(d)
        async with self._dropping:
            spare = (e for e in self._spare() if not only_streamed or e[0][0] in self._streamed)
            dropped = await self._drop(size, spare, None)
            return (
                dropped if dropped or only_streamed else await self._drop(size, self._all(), None)
            )

    def _spare(self) -> Iterator[tuple[_Chunk, float]]:
        """Yield the chunks that readers will not need soon, the least useful first."""
        yield from self._passed.items()
        for queue, kept in ((self._current, CURRENT_PER_FILE), (self._unread, 2 * AHEAD_MAX)):
            yield from itertools.islice(queue.items(), max(len(queue) - kept * len(self._open), 0))

    def _all(self) -> Iterator[tuple[_Chunk, float]]:
        return itertools.chain(self._passed.items(), self._current.items(), self._unread.items())

    def _droppable(
        self, chunks: Iterator[tuple[_Chunk, float]], place: StoreDirectory | None, age_s: float
    ) -> Iterator[_Chunk]:
        latest_s = time.monotonic() - age_s
        for (blob, number), since_s in chunks:
            is_kept = blob.is_finishing or blob in self._wanted_whole
            is_due = since_s <= latest_s or (blob, number) in self._passed
            if is_due and not is_kept and place in (None, blob.directory):
                yield blob, number

    async def _drop(
        self, size: int, chunks: Iterator[tuple[_Chunk, float]], place: StoreDirectory | None
    ) -> int:
        """Drop the first of these chunks, under the lock, and return their bytes."""
        chosen: list[_Chunk] = []
        holes: list[_Chunk] = []
        for blob, number in self._droppable(chunks, place, JUST_ASKED_S):
            if len(holes) * CHUNK_BYTES >= size:
                break
            chosen.append((blob, number))
            if self.blobs.get(blob.name) is blob and number in blob.written and blob.exists():
                holes.append((blob, number))
        try:
            # No await until all counters are raised: see ``drop_counters.py``.
            for blob, number in holes:
                self._drops.increment(blob.name, number)
                blob.present.discard(number)
                if blob in self._open:
                    self._streamed.add(blob)
                    self._tight_until_s = time.monotonic() + TIGHT_S
            for chunk in chosen:
                self._dequeue(chunk)
            if holes:
                ranges = [(blob.path, number) for blob, number in holes]
                await run_to_end(self._thread, lambda: _punch(ranges))
        except OSError as error:
            log.warning("chunks of a partial file cannot be dropped", why=str(error))
            return 0
        for blob, number in holes:
            blob.written.discard(number)
        return len(holes) * CHUNK_BYTES


def _headroom(directory: StoreDirectory) -> int:
    return min(directory.disk().total_bytes // HEADROOM_SHARE, HEADROOM_BYTES_MAX)


def _punch(chunks: Sequence[tuple[Path, int]]) -> None:
    for path, number in chunks:
        with contextlib.suppress(FileNotFoundError), path.open("r+b", buffering=0) as file:
            libc.punch_hole(file.fileno(), number * CHUNK_BYTES, CHUNK_BYTES)
