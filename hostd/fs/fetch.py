"""Get the blobs that this host lacks, once for all who wait.

``Fetcher`` asks the sources (``sources.py``), the best one first, and stores only what hashes to
its name. A fetch may take any time, and fails when its sources fall silent. Small blobs come
whole, alone or in batches; big ones in chunks (``chunks.py``), of which more than were asked for
are fetched when they are read in order.

Concurrency: all methods run on one event loop. ``_running`` maps what is being fetched to its
outcome. The first caller does the work itself; when that caller is cancelled, one of the waiters
takes over, and when nobody waits any more, the fetch has ended. Only what nobody waits for (reading
ahead, completing a file) runs in tasks of ``run``; without ``run`` it does not happen.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import random
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from blake3 import blake3

from hostd.errors import (
    BlobCorruptError,
    BlobError,
    BlobMissingError,
    Error,
    StorageFullError,
)
from hostd.fs.cas import CAS
from hostd.fs.chunks import BIG_BLOB_MIN, CHUNK_BYTES, ChunkList, ChunkStore
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.fetching.buffers import BlobIsBig, SmallBlobBuffer
from hostd.fs.fetching.chunk_cache import ChunkCache, NoRoomAhead
from hostd.fs.fetching.partial_blob import PartialBlob
from hostd.fs.fetching.source_list import SourceList, WatchedSink
from hostd.fs.fetching.streaming import BlobReader
from hostd.fs.fetching.threads import run_to_end
from hostd.fs.fetching.unlisted import UnlistedBlob
from hostd.fs.fetching.waiting_reads import WaitingRead, WaitingReads, is_worth_waiting
from hostd.fs.readahead import ReadAhead
from hostd.fs.sources import BATCH_BLOBS_MAX, BATCH_BYTES_MAX, BlobSource
from hostd.idle.threads import ShrinkingThreads
from hostd.ids import Digest, ImageId, digest, image_id
from hostd.log import get_logger

log = get_logger(__name__)

BATCHES_PARALLEL = 4
"""Of one ``fetch_many``; more did not help behind 1 and 5 ms (measured)."""

CHUNKS_PARALLEL = 8
"""Of one big blob that is wanted whole."""

THREADS = 8
"""Its own, because the loop's may all wait for us: whoever reads a file of a root in such a thread
waits for the fetch of its blob."""

_WHOLE = -1
"""In place of a chunk's number: the work of making a blob of them."""

_Key = Digest | tuple[Digest, int]
Progress = Callable[[int, int], None]
"""Is told how many more bytes, and how many more whole blobs, have arrived."""


@dataclass(frozen=True, slots=True)
class FetchStatistics:
    """Counters since the start."""

    fetched: int
    """Blobs."""
    failed: int
    joined: int
    """Callers who waited for a fetch that another had begun."""
    running: int
    chunks: int
    batches: int


class _Abandoned(Exception):
    """The caller who ran a fetch for others was cancelled, or had no luck: somebody else must."""


Outcome = BlobError | HolderAwayError | StorageFullError | _Abandoned | None


class Fetcher:
    """Brings missing blobs into the CAS, from the first source that delivers the right bytes."""

    def __init__(self, cas: CAS, sources: Sequence[BlobSource], timeout_s: float) -> None:
        self._cas = cas
        self._chunks = ChunkStore(cas)
        self._sources = SourceList(sources, timeout_s)
        self._sources.unasked = self._unasked_holders
        self.waiting = WaitingReads(timeout_s)
        self.reader_count = 0
        """So many reads of programs wait for a fetch at this moment."""
        self.expects_sources = False
        """They are about to be replaced by more: until then, readers wait for what nobody has."""
        self.on_miss: Callable[[Digest], None] = lambda _d: None
        """Is told of each small blob that a reader waits for, unless ``fetch_many`` has it."""
        self.on_read: Callable[[Digest, int | None], None] = lambda _d, _chunk: None
        """Is told of all those blobs, and of each chunk that is read of an incomplete blob."""
        self.oversized: dict[ImageId, str] = {}
        """Read-around lists the mounted volumes here that do not fit the disk, with the figures."""
        self._foreseen: list[Collection[Digest]] = []
        """The blobs of each ``fetch_many`` that is running."""
        self._listeners: dict[Digest, list[Callable[[int], None]]] = {}
        """They are told how many bytes of a big blob are here."""
        self._running: dict[_Key, asyncio.Future[Outcome]] = {}
        self.partials = ChunkCache(cas, self._chunks, timeout_s)
        self._ahead = ReadAhead(self._bring_ahead, self.spawn)
        self._threads = ShrinkingThreads(THREADS, "hostd-fetch")
        self._reader = BlobReader(cas, self._chunks, self._sources, self._threads)
        self._storing = ThreadPoolExecutor(1, "hostd-store")
        """Writes batches. Several threads were slower: they pass the interpreter's lock around."""
        self._tasks: asyncio.TaskGroup | None = None
        self._last_failure: tuple[float, Error | None] = (0.0, None)
        self._count = dict.fromkeys(("fetched", "failed", "joined", "chunks", "batches"), 0)

    @property
    def timeout_s(self) -> float:
        """How long a fetch goes on while nothing arrives."""
        return self._sources.timeout_s

    @property
    def source_list(self) -> SourceList:
        """The sources with their recent failures, for readers that store nothing."""
        return self._sources

    @property
    def sources(self) -> tuple[BlobSource, ...]:
        """Who is asked; may be replaced at any time."""
        return self._sources.sources

    @sources.setter
    def sources(self, sources: Sequence[BlobSource]) -> None:
        self._sources.sources, self.expects_sources = tuple(sources), False

    def _unasked_holders(self) -> list[str]:
        holders = [f"disk {path}" for path in self._cas.disks.silent()]
        if self.expects_sources:
            holders.append("the rest of the lab")
        return holders

    async def run(self) -> None:
        """Do what nobody waits for, until cancelled."""
        async with asyncio.TaskGroup() as self._tasks:
            try:
                await asyncio.Event().wait()
            finally:
                self._tasks = None  # A group that is shutting down takes no more tasks.

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None] | None:
        """Do something that nobody waits for; None when ``run`` does not run."""
        if self._tasks is None:
            work.close()
            return None
        task = self._tasks.create_task(_quietly(work))
        task.add_done_callback(lambda _: work.close())  # It may be cancelled before it begins.
        return task

    # --- blobs -----------------------------------------------------------------------------------

    async def fetch(self, d: Digest, size: int | None = None) -> None:
        """Make sure that the CAS has a blob. Its size, if known, saves a request.

        Raises:
            BlobMissingError: no source has it.
            BlobCorruptError: those that have it delivered other bytes.
            HolderAwayError: a holder has not answered. The chunks of a big blob stay.
            StorageFullError: the store has no space for it, and none can be made.
        """
        await self._once(d, lambda: self._bring_blob(d, size))

    async def fetch_verified(self, d: Digest) -> None:
        """Like ``fetch``, but hash this host's copy first, and replace it if it is damaged."""
        with contextlib.suppress(BlobMissingError):
            await self._in_thread(lambda: self._cas.verify(d))
        await self.fetch(d)

    async def chunk_list(self, d: Digest, size: int | None = None) -> ChunkList:
        """Return a blob's size and chunk hashes, and keep them here if the blob is big.

        The blob is not stored. If no holder can give the list, the blob is read once to make it,
        which is quicker when its size is given. Raises the errors of ``fetch``.
        """
        return await self._reader.chunk_list(d, size)

    async def local_chunk_list(
        self, d: Digest, on_progress: Callable[[], None]
    ) -> ChunkList | None:
        """Return the chunk list that this host has, or can make from its own copy."""
        return await self._reader.local_list(d, on_progress)

    def stream(
        self, d: Digest, size: int, offset: int = 0, end: int | None = None
    ) -> AsyncGenerator[bytes]:
        """Yield checked bytes of a blob of this size, from the offset to its end; store nothing.

        With ``end``, the stream may stop anywhere from there on, and fetches no further chunk.
        The consumer may take any time, and should close the generator (``contextlib.aclosing``).
        Raises the errors of ``fetch``, or InvalidError for a wrong size or offset.
        """
        return self._reader.stream(d, size, offset, size if end is None else end)

    async def fetch_late(self, d: Digest, thread_id: int = 0) -> None:
        """The same, for a reader who waits: the blob is in the layer that the kernel tries next."""
        if not any(d in each for each in self._foreseen):
            self.on_miss(d)
        self.on_read(d, None)
        await self._for_reader(d, thread_id, lambda: self.fetch(d))
        await self._in_thread(lambda: self._cas.link_late(d))

    async def _for_reader(
        self, d: Digest, thread_id: int, fetch: Callable[[], Awaitable[None]]
    ) -> None:
        """Fetch for a program, wait for absent holders or for room, and remember a failure."""
        self.reader_count += 1
        try:
            try:
                await fetch()
            except Error as error:
                if not is_worth_waiting(error):
                    raise
                await self.waiting.wait(WaitingRead(d, thread_id, error), fetch)
        except Error as error:
            self._last_failure = (asyncio.get_running_loop().time(), error)
            raise
        finally:
            self.reader_count -= 1

    def last_failure(self, since_s: float) -> Error | None:
        """Why the last reader who got EIO did, if that was after this time of the loop."""
        at_s, error = self._last_failure
        return error if at_s >= since_s else None

    async def fetch_many(self, blobs: Sequence[tuple[Digest, int]]) -> None:
        """Get blobs before they are asked for, in this order, small ones in batches.

        Args:
            blobs: names and sizes. What cannot be had is left to whoever reads it. Big blobs are
                left out: they are served while they arrive.
        """
        names = {d for d, _ in blobs}
        self._foreseen.append(names)
        try:
            await _in_parallel(self._bring_batch, _batches(blobs), BATCHES_PARALLEL)
        finally:
            self._foreseen.remove(names)

    async def fetch_guessed(self, batch: Sequence[Digest]) -> None:
        """Get one batch of small blobs that may be read soon. What does not come is left out."""
        await self._bring_batch(batch)

    async def fetch_all(
        self, sizes: Mapping[Digest, int], arrived: Progress = lambda _bytes, _blobs: None
    ) -> None:
        """Make sure that the CAS has all of these blobs. Small ones come first, in batches.

        Raises:
            BlobMissingError, BlobCorruptError, HolderAwayError, StorageFullError: as ``fetch``,
                for the first blob that cannot be had. What has arrived stays.
        """

        async def bring(batch: Sequence[Digest]) -> None:
            for d in await self._bring_batch(batch):
                await self.fetch(d)
            arrived(sum(sizes[d] for d in batch), len(batch))

        batches = await self._in_thread(lambda: list(_batches(sizes.items())))
        random.shuffle(batches)  # Hosts that begin together then have something for each other.
        await _in_parallel(bring, batches, BATCHES_PARALLEL)
        for d in [d for d, size in sizes.items() if size >= BIG_BLOB_MIN]:
            await self._fetch_reporting(d, sizes[d], arrived)

    async def _fetch_reporting(self, d: Digest, size: int, arrived: Progress) -> None:
        reported = 0

        def report(total: int) -> None:
            nonlocal reported
            if total > reported:
                arrived(total - reported, 0)
                reported = total

        listeners = self._listeners.setdefault(d, [])
        listeners.append(report)
        try:
            await self.fetch(d, size)
        finally:
            listeners.remove(report)
            if not listeners:
                del self._listeners[d]
        arrived(size - reported, 1)

    def _report(self, d: Digest, total: int) -> None:
        for listener in self._listeners.get(d, ()):
            listener(total)

    async def fetch_manifest(self, image: ImageId) -> bytes:
        """The manifest of an image that this host lacks.

        Raises:
            BlobMissingError: no source has it. HolderAwayError: nor did one answer in time.
        """

        async def ask(source: BlobSource) -> bytes:
            text = await source.fetch_manifest(image)
            if image_id(blake3(text).digest()) != image:
                raise BlobCorruptError(f"{source.name} has another manifest for image {image}")
            return text

        missing = BlobMissingError(
            f"image {image} is not on this host and no source has it",
            hint="a host that has it may be down; hostctl cluster check names what is affected",
        )
        return await self._sources.ask(f"the manifest of image {image}", ask, missing)

    async def _once(self, key: _Key, work: Callable[[], Awaitable[None]]) -> None:
        """Do the work, or wait for whoever does it already."""
        while (running := self._running.get(key)) is not None:
            self._count["joined"] += 1
            outcome = await asyncio.shield(running)
            if not isinstance(outcome, _Abandoned):
                return _deliver(outcome)
        # No await until the entry is written: two callers must not both begin this fetch.
        running = self._running[key] = asyncio.get_running_loop().create_future()
        outcome = _Abandoned()
        try:
            outcome = await self._attempt(work)
        finally:
            del self._running[key]
            running.set_result(outcome)
        return _deliver(outcome)

    async def _attempt(self, work: Callable[[], Awaitable[None]]) -> Outcome:
        try:
            await work()
        except (BlobError, StorageFullError, HolderAwayError) as error:
            self._count["failed"] += 1
            return error
        return None

    async def _bring_blob(self, d: Digest, size: int | None) -> None:
        # Not in threads: a reader waits, and each way there and back takes longer than the work.
        if await self._cas.disks.has(d):
            return
        chunks = self._chunks.find(d)
        if chunks is None and (size or 0) < BIG_BLOB_MIN:
            try:
                await self._bring_small(d)
            except BlobIsBig as big:
                size = big.size
            else:
                return
        if chunks or await self._reader.holders_list(d):
            try:
                await self._fetch_all_chunks(d)
            except BlobCorruptError:  # The fault may be the list's, and the digest needs none.
                log.warning("no copy fits the chunk list of a blob", blob=d)
            else:
                return
        blob = UnlistedBlob(d, size, self._sources, self._threads)
        await blob.download(self._cas, self._chunks, functools.partial(self._report, d))
        self._chunks.remove_partial(d)
        self.partials.forget(d)
        self._count["fetched"] += 1

    async def _bring_small(self, d: Digest) -> None:
        async def ask(source: BlobSource) -> list[bytes]:
            buffer = SmallBlobBuffer(d)
            await source.fetch(d, buffer)
            return buffer.checked()

        pieces = await self._sources.ask_for_bytes(d, 0, ask)
        await self._cas.wait_for_room(sum(map(len, pieces)))
        self._cas.note_fetched([d])
        await self._in_thread(lambda: self._cas.put_hashed({d: b"".join(pieces)}))
        self._count["fetched"] += 1

    async def _bring_batch(self, digests: Sequence[Digest]) -> list[Digest]:
        """Fetch blobs together, and return those that did not come with the batch.

        Who waits for one of those begins a fetch of its own.
        """
        absent = [d for d in digests if not await self._cas.disks.has(d)]
        loop = asyncio.get_running_loop()
        waiting: dict[_Key, asyncio.Future[Outcome]] = {
            d: loop.create_future() for d in absent if d not in self._running
        }
        came: set[Digest] = set()
        self._running.update(waiting)

        def settle(d: _Key, outcome: Outcome) -> None:
            del self._running[d]
            waiting.pop(d).set_result(outcome)

        try:
            for source in self._sources.ordered():
                if waiting:
                    wanted = [d for d in digests if d in waiting]
                    for stored in await self._ask_batch(source, wanted):
                        came.add(stored)
                        settle(stored, None)
        except (Error, OSError) as error:
            log.warning("batch of blobs is incomplete", why=str(error), missing=len(waiting))
        finally:
            for d in list(waiting):
                settle(d, _Abandoned())
        return [d for d in absent if d not in came]

    async def _ask_batch(self, source: BlobSource, digests: Sequence[Digest]) -> Collection[Digest]:
        """Those that the source delivered whole."""
        delivered: list[tuple[Digest, bytes]] = []
        self._count["batches"] += 1

        def deliver(d: Digest, data: bytes) -> None:
            delivered.append((d, data))
            watch.note()

        try:
            async with self._sources.request(source, self.timeout_s) as watch:
                await source.fetch_batch(digests, deliver)
        except (BlobError, OSError) as error:
            self._sources.blame(source, error)
        if not delivered:
            return ()
        await self._cas.wait_for_room(sum(len(data) for _, data in delivered))
        stored = await asyncio.get_running_loop().run_in_executor(
            self._storing, self._store_all, source, delivered, set(digests)
        )
        self._count["fetched"] += len(stored)
        await self._sources.reject_all(source, {d for d, _ in delivered}.difference(stored))
        return stored

    def _store_all(
        self, source: BlobSource, blobs: Sequence[tuple[Digest, bytes]], wanted: set[Digest]
    ) -> Collection[Digest]:
        whole = {}
        for d, data in blobs:
            if d in wanted:
                if (name := digest(blake3(data).hexdigest())) == d:
                    whole[d] = data
                else:
                    self._sources.blame(
                        source, f"content of {len(data)} bytes is {name}, expected {d}"
                    )
        self._cas.note_fetched(whole.keys())
        self._cas.put_hashed(whole)
        return whole.keys()

    # --- chunks ----------------------------------------------------------------------------------

    async def fetch_chunk(self, d: Digest, number: int) -> None:
        """Make a chunk readable in the blob's partial file, and maybe the next ones after it.

        Raises:
            BlobMissingError: the blob has no such chunk, or no source has it.
            BlobCorruptError, HolderAwayError, StorageFullError: as ``fetch``.
        """
        if self._is_whole_here(d):
            return
        partial = self.partials.find(d)
        if partial is None:  # A small blob, for a root that lacks the layer of its directory.
            await self._for_reader(d, 0, lambda: self.fetch(d))
            self._chunks.remove_partial(d)
            return
        if not 0 <= number < len(partial.chunks):
            raise BlobMissingError(f"blob {d} has no chunk {number}", blob=d)
        self.partials.note_read(partial, number)
        self.on_read(d, number)
        self._ahead.note(d, number, len(partial.chunks))
        if not partial.holds(number):
            await self._for_reader(d, 0, lambda: self._bring_chunk(d, number))
            if self.arriving(d) is partial:
                self.partials.note_read(partial, number)

    async def fetch_chunks(self, chunks: Sequence[tuple[Digest, int]]) -> None:
        """Get chunks before they are read, in this order, as far as the disk has spare room."""

        async def bring(chunk: tuple[Digest, int]) -> None:
            d, number = chunk
            if not self._cas.has(d) and number < len(self._partial(d).chunks):
                await self._bring_ahead(d, number)

        await _in_parallel(bring, chunks, BATCHES_PARALLEL)

    def running(self, d: Digest, chunk: int | None) -> asyncio.Future[Outcome] | None:
        """Return the end of the fetch of a blob or chunk, if one is under way. Do not cancel it."""
        return self._running.get(d if chunk is None else (d, chunk))

    def arriving(self, d: Digest) -> PartialBlob | None:
        """What there is of a big blob that this host is fetching: others may have it already."""
        return self.partials.blobs.get(d)

    def release(self, d: Digest) -> None:
        """Nobody reads this big blob any more: stop reading ahead, and keep it if it is complete.

        On a tight disk it has stayed a partial file, because an open blob cannot give way.
        """
        self._ahead.stop(d)
        if (partial := self.arriving(d)) is not None:
            self.partials.note_closed(partial)
            if partial.is_complete:
                self.spawn(self._finish(partial))

    async def _bring_ahead(self, d: Digest, number: int) -> None:
        with contextlib.suppress(NoRoomAhead):
            await self._bring_chunk(d, number, is_ahead=True)

    async def _bring_chunk(self, d: Digest, number: int, *, is_ahead: bool = False) -> None:
        if not self._is_whole_here(d) and not (partial := self._partial(d)).holds(number):
            await self._once((d, number), lambda: self._get_chunk(partial, number, is_ahead))
            if self.partials.may_stay(partial):
                self.spawn(self._finish(partial))

    def _is_whole_here(self, d: Digest) -> bool:
        if not self._cas.has(d):
            return False
        # If the blob were evicted just now, hostd-fs would take our answer to be about this file.
        self._chunks.remove_partial(d)
        return True

    def _partial(self, d: Digest) -> PartialBlob:
        if (partial := self.partials.find(d)) is None:
            raise BlobMissingError(f"blob {d} has no chunks", blob=d)
        return partial

    async def _get_chunk(self, partial: PartialBlob, number: int, is_ahead: bool) -> None:
        offset, length = number * CHUNK_BYTES, partial.chunks.length(number)

        async def ask(source: BlobSource) -> None:
            writer = partial.writer(file, number)
            await source.fetch(partial.name, WatchedSink(writer), offset=offset, length=length)
            writer.check()

        while not partial.holds(number):  # The file may be deleted meanwhile.
            async with self.partials.filling(partial, number) as file:
                is_there = partial.is_zeros(number)
                if number in partial.written:
                    check = functools.partial(partial.is_right, file, number)
                    is_there = await run_to_end(self._threads, check)
                if not is_there:
                    async with self.partials.room(partial, is_ahead=is_ahead):
                        await self._sources.ask_for_bytes(partial.name, offset, ask)
                    self._count["chunks"] += 1
                partial.accept(file, number)

    async def _finish(self, partial: PartialBlob) -> None:
        """Make a blob of its chunks; once, and for as long as hashing takes."""
        await self._once((partial.name, _WHOLE), lambda: self._complete(partial))

    async def _complete(self, partial: PartialBlob) -> None:
        if self.arriving(partial.name) is not partial or not partial.is_complete:
            return
        with self.partials.finishing(partial) as file:
            await run_to_end(self._threads, lambda: partial.finish(file))
        self._count["fetched"] += 1
        log.info("big blob is complete", blob=partial.name, size_bytes=partial.chunks.size)

    async def _fetch_all_chunks(self, d: Digest) -> None:
        partial = self._partial(d)
        chunks = partial.chunks
        # Each host in another order: those that begin together soon have something for each other.
        numbers = random.sample(range(len(chunks)), len(chunks))
        total = 0

        async def bring(number: int) -> None:
            nonlocal total
            await self._bring_chunk(d, number)
            total += chunks.length(number)
            self._report(d, total)

        if not partial.is_complete:
            async with self.partials.kept_whole(partial):
                await _in_parallel(bring, numbers, CHUNKS_PARALLEL)
        await self._finish(partial)
        if not self._cas.has(d):
            raise BlobMissingError(f"blob {d} was deleted while it arrived", blob=d)

    async def _in_thread[T](self, call: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, call)

    def statistics(self) -> FetchStatistics:
        """Counters since the start."""
        return FetchStatistics(**self._count, running=len(self._running))


async def _in_parallel[T](
    work: Callable[[T], Awaitable[object]], items: Iterable[T], count: int
) -> None:
    """Work on the items in their order, so many at a time. The first error ends all of it."""
    rest = iter(items)

    async def take_turns() -> None:
        for item in rest:
            await work(item)
            await asyncio.sleep(0)  # Work that finds everything here never waits.

    try:
        async with asyncio.TaskGroup() as tasks:
            for _ in range(count):
                tasks.create_task(take_turns())
    except BaseExceptionGroup as group:
        raise group.exceptions[0] from None


def _batches(blobs: Iterable[tuple[Digest, int]]) -> Iterator[list[Digest]]:
    """In order, each within the limits of a batch; single blobs may be larger."""
    batch: list[Digest] = []
    room = BATCH_BYTES_MAX
    for d, size in blobs:
        if size >= BIG_BLOB_MIN:
            continue
        if batch and (size > room or len(batch) == BATCH_BLOBS_MAX):
            yield batch
            batch, room = [], BATCH_BYTES_MAX
        batch.append(d)
        room -= size
    if batch:
        yield batch


async def _quietly(work: Coroutine[Any, Any, None]) -> None:
    """Nobody waits for this: a failure is found again by whoever reads."""
    try:
        await work
    except (Error, OSError) as error:
        log.info("background fetch failed", why=str(error))


def _deliver(outcome: Outcome) -> None:
    if outcome is not None:
        raise outcome
