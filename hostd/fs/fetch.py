"""Getting blobs that this host lacks: from whom, once for all who wait, never longer than a limit.

``Fetcher`` asks the sources (``sources.py``), the best one first, stores only what hashes to its
name, and answers every caller with the blob or a typed error within its time limit. Small blobs
come whole, alone or in batches; big ones in chunks (``chunks.py``), of which more than were asked
for are fetched when they are read in order.

Concurrency: all methods run on one event loop. ``_running`` maps what is being fetched to its
outcome. The first caller does the work itself; when that caller is cancelled, one of the waiters
takes over, and when nobody waits any more, the fetch has ended. Only what nobody waits for (reading
ahead, completing a file) runs in tasks of ``run``; without ``run`` it does not happen.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import random
import time
from collections.abc import (
    AsyncIterator,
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
from typing import Any, TypeVar

from blake3 import blake3

from hostd.errors import (
    BlobCorruptError,
    BlobError,
    BlobMissingError,
    Error,
    StorageFullError,
    TimeoutError,
)
from hostd.fs.cas import CAS
from hostd.fs.chunks import BIG_BLOB_MIN, CHUNK_BYTES, ChunkList, ChunkStore, PartialBlob
from hostd.fs.readahead import ReadAhead
from hostd.fs.sources import BATCH_BLOBS_MAX, BATCH_BYTES_MAX, BlobSource, HasCopies, may_return
from hostd.ids import Digest, ImageId, digest, image_id
from hostd.log import get_logger

log = get_logger(__name__)

PARALLEL_MAX = 64
"""Fetches under way at once; 64 overlapping 300 ms requests took 0.96 s (measured)."""

BATCHES_PARALLEL = 4
"""Of one ``fetch_many``; more did not help behind 1 and 5 ms (measured)."""

CHUNKS_PARALLEL = 4
"""Of one big blob that is wanted whole."""

THREADS = 8
"""Its own, because the loop's may all wait for us: whoever reads a file of a root in such a thread
waits for the fetch of its blob."""

DEMERIT_S = 30.0
"""A source that failed is asked last for this long."""

ASK_AGAIN_S = 0.25
"""While a reader waits for a holder that is expected back."""

_WHOLE = -1
"""In place of a chunk's number: the work of making a blob of them."""

T = TypeVar("T")
_Key = Digest | tuple[Digest, int]
Progress = Callable[[int, int], None]
"""Is told how many more bytes, and how many more whole blobs, have arrived."""
_Ask = Callable[[BlobSource], Awaitable[None]]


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


Outcome = BlobError | TimeoutError | StorageFullError | _Abandoned | None


class Fetcher:
    """Brings missing blobs into the CAS, from the first source that delivers the right bytes."""

    def __init__(self, cas: CAS, sources: Sequence[BlobSource], timeout_s: float) -> None:
        self._cas = cas
        self._chunks = ChunkStore(cas)
        self._sources = tuple(sources)
        self.expects_sources = False
        """They are about to be replaced by more: until then, readers wait for what nobody has."""
        self.on_miss: Callable[[Digest], None] = lambda _d: None
        """Is told of each small blob that a reader waits for."""
        self._failed_at_s: dict[str, float] = {}
        self._timeout_s = timeout_s
        self._running: dict[_Key, asyncio.Future[Outcome]] = {}
        self._partials: dict[Digest, PartialBlob] = {}
        self._ahead = ReadAhead(self._bring_chunk, self.spawn)
        self._slots = asyncio.Semaphore(PARALLEL_MAX)
        self._threads = ThreadPoolExecutor(THREADS, "hostd-fetch")
        self._storing = ThreadPoolExecutor(1, "hostd-store")
        """Writes batches. Several threads were slower: they pass the interpreter's lock around."""
        self._tasks: asyncio.TaskGroup | None = None
        self._last_failure: tuple[float, Error | None] = (0.0, None)
        self._count = dict.fromkeys(("fetched", "failed", "joined", "chunks", "batches"), 0)

    @property
    def timeout_s(self) -> float:
        """The longest that one fetch may take."""
        return self._timeout_s

    @property
    def sources(self) -> tuple[BlobSource, ...]:
        """Who is asked; may be replaced at any time."""
        return self._sources

    @sources.setter
    def sources(self, sources: Sequence[BlobSource]) -> None:
        self._sources, self.expects_sources = tuple(sources), False

    async def run(self) -> None:
        """Do what nobody waits for, until cancelled."""
        try:
            async with asyncio.TaskGroup() as self._tasks:
                await asyncio.Event().wait()
        finally:
            self._tasks = None

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None] | None:
        """Do something that nobody waits for; None when ``run`` does not run."""
        if self._tasks is None:
            work.close()
            return None
        return self._tasks.create_task(_quietly(work))

    # --- blobs -----------------------------------------------------------------------------------

    async def fetch(self, d: Digest) -> None:
        """Make sure that the CAS has a blob.

        Raises:
            BlobMissingError: no source has it.
            BlobCorruptError: those that have it delivered other bytes.
            TimeoutError: not done within ``timeout_s`` (of a big blob: a chunk).
            StorageFullError: the data directory has no space for it.
        """
        chunks = self._chunks.find(d)
        if chunks is None:
            await self._once(d, lambda: self._bring_blob(d))
        elif not self._cas.has(d):
            await self._fetch_all_chunks(d, chunks)

    async def fetch_late(self, d: Digest) -> None:
        """The same, for a reader who waits: the blob is in the layer that the kernel tries next."""
        self.on_miss(d)
        await self._for_reader(lambda: self.fetch(d))
        await self._in_thread(lambda: self._cas.link_late(d))

    async def _for_reader(self, fetch: Callable[[], Awaitable[None]]) -> None:
        """Fetch for a program that will not ask again, and knows a failure as EIO or SIGBUS only.

        So a holder that is expected back is waited for, and the failure is remembered.
        """
        loop = asyncio.get_running_loop()
        last_s = loop.time() + self._timeout_s - ASK_AGAIN_S
        while True:
            is_early = self.expects_sources
            try:
                return await fetch()
            except Error as error:
                if not (is_early or may_return(error)) or loop.time() > last_s:
                    self._last_failure = (loop.time(), error)
                    raise
            await asyncio.sleep(ASK_AGAIN_S)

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
        await _in_parallel(self._bring_batch, _batches(blobs), BATCHES_PARALLEL)

    async def fetch_all(
        self, sizes: Mapping[Digest, int], arrived: Progress = lambda _bytes, _blobs: None
    ) -> None:
        """Make sure that the CAS has all of these blobs. Small ones come first, in batches.

        Raises:
            BlobMissingError, BlobCorruptError, TimeoutError, StorageFullError: as ``fetch``, for
                the first blob that cannot be had. What has arrived stays.
        """

        async def bring(batch: Sequence[Digest]) -> None:
            for d in await self._bring_batch(batch):
                await self.fetch(d)
            arrived(sum(sizes[d] for d in batch), len(batch))

        batches = await self._in_thread(lambda: list(_batches(sizes.items())))
        random.shuffle(batches)  # Hosts that begin together then have something for each other.
        await _in_parallel(bring, batches, BATCHES_PARALLEL)
        for d in [d for d, size in sizes.items() if size >= BIG_BLOB_MIN]:
            chunks = self._chunks.find(d)
            if chunks is None or self._cas.has(d):
                await self.fetch(d)
                arrived(sizes[d], 1)
            else:
                await self._fetch_all_chunks(d, chunks, arrived)
                arrived(0, 1)

    async def fetch_manifest(self, image: ImageId) -> bytes:
        """The manifest of an image that this host lacks.

        Raises:
            BlobMissingError: no source has it. TimeoutError: nor did one answer in time.
        """
        found = b""

        async def ask(source: BlobSource) -> None:
            nonlocal found
            text = await source.fetch_manifest(image)
            if image_id(blake3(text).digest()) != image:
                raise BlobCorruptError(f"{source.name} has another manifest for image {image}")
            found = text

        missing = BlobMissingError(
            f"image {image} is not on this host and no source has it",
            hint="a host that has it may be down; hostctl cluster check names what is affected",
        )
        async with self._limited(f"manifest of image {image}"):
            await self._ask_all(ask, missing)
        return found

    async def kept_elsewhere(self, digests: Collection[Digest]) -> set[Digest]:
        """Those of the blobs that some source has and will keep for ``sources.KEEP_S``."""
        kept: set[Digest] = set()
        for source in self._ordered():
            rest = [d for d in digests if d not in kept]
            if not rest:
                break
            try:
                async with asyncio.timeout(self._timeout_s):
                    kept |= await source.keeps(rest)
            except (BlobError, OSError) as error:
                self._blame(source, str(error) or "it did not answer in time")
        return kept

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
        except (BlobError, StorageFullError, TimeoutError) as error:
            self._count["failed"] += 1
            return error
        return None

    @contextlib.asynccontextmanager
    async def _limited(self, what: str) -> AsyncIterator[None]:
        """A slot among the fetches, and the time that one may take."""
        try:
            async with asyncio.timeout(self._timeout_s), self._slots:
                yield
        except builtins.TimeoutError as error:
            if isinstance(error, Error):
                raise
            text = f"{what} was not fetched within {self._timeout_s} s"
            raise TimeoutError(text) from None

    async def _bring_blob(self, d: Digest) -> None:
        # Not in threads: a reader waits, and each way there and back takes longer than the work.
        if self._cas.has(d):
            return

        async def ask(source: BlobSource) -> None:
            writer = self._cas.writer(expected=d, sync=False)
            try:
                await source.fetch(d, writer)
                await self._in_thread(writer.commit)
            except BaseException:
                writer.abort()
                raise
            log.debug("blob fetched", source=source.name, blob=d)

        async with self._limited(f"blob {d}"):
            await self._ask_all(_of_every_copy(ask, d, 0), _nowhere(d))
        self._count["fetched"] += 1

    async def _bring_batch(self, digests: Sequence[Digest]) -> list[Digest]:
        """Fetch blobs together, and return those that did not come with the batch.

        Who waits for one of those begins a fetch of its own.
        """
        absent = [d for d in digests if not self._cas.has(d)]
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
            async with self._limited("a batch of blobs"):
                for source in self._ordered():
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
        try:
            await source.fetch_batch(digests, lambda d, data: delivered.append((d, data)))
        except (BlobError, OSError) as error:
            self._blame(source, str(error))
        stored = await asyncio.get_running_loop().run_in_executor(
            self._storing, self._store_all, source, delivered, set(digests)
        )
        self._count["fetched"] += len(stored)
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
                    self._blame(source, f"content of {len(data)} bytes is {name}, expected {d}")
        self._cas.put_hashed(whole)
        return whole.keys()

    # --- chunks ----------------------------------------------------------------------------------

    async def fetch_chunk(self, d: Digest, number: int) -> None:
        """Make a chunk readable in the blob's partial file, and maybe the next ones after it.

        Raises:
            BlobMissingError: the blob has no such chunk, or no source has it.
            BlobCorruptError, TimeoutError, StorageFullError: as ``fetch``.
        """
        if self._cas.has(d):
            return
        partial = self._partial(d)
        self._ahead.note(d, number, len(partial.chunks))
        await self._for_reader(lambda: self._bring_chunk(d, number))

    def arriving(self, d: Digest) -> PartialBlob | None:
        """What there is of a big blob that this host is fetching: others may have it already."""
        return self._partials.get(d)

    def release(self, d: Digest) -> None:
        """Nobody reads this big blob any more: stop reading ahead."""
        self._ahead.stop(d)

    def _partial(self, d: Digest) -> PartialBlob:
        partial = self._partials.get(d)
        if partial is None:
            chunks = self._chunks.find(d)
            if chunks is None:
                raise BlobMissingError(f"blob {d} has no chunks", blob=d)
            partial = self._partials[d] = PartialBlob(self._cas, self._chunks, d, chunks)
        return partial

    async def _bring_chunk(self, d: Digest, number: int) -> None:
        if self._cas.has(d):
            return
        partial = self._partial(d)
        if not 0 <= number < len(partial.chunks):
            raise BlobMissingError(f"blob {d} has no chunk {number}", blob=d)
        partial.forget_lost()
        if number not in partial.present:
            await self._once((d, number), lambda: self._get_chunk(partial, number))
        if partial.is_complete:
            self.spawn(self._finish(partial))

    async def _get_chunk(self, partial: PartialBlob, number: int) -> None:
        if await self._in_thread(lambda: partial.recover(number)):
            return

        offset, length = number * CHUNK_BYTES, partial.chunks.length(number)

        async def ask(source: BlobSource) -> None:
            with contextlib.closing(partial.writer(number)) as writer:
                await source.fetch(partial.name, writer, offset=offset, length=length)
                writer.commit()

        async with self._limited(f"chunk {number} of blob {partial.name}"):
            await self._ask_all(_of_every_copy(ask, partial.name, offset), _nowhere(partial.name))
        self._count["chunks"] += 1

    async def _finish(self, partial: PartialBlob) -> None:
        """Make a blob of its chunks; once, and for as long as hashing takes."""
        await self._once((partial.name, _WHOLE), lambda: self._complete(partial))

    async def _complete(self, partial: PartialBlob) -> None:
        if self._partials.get(partial.name) is not partial:
            return
        try:
            await self._in_thread(partial.finish)
        finally:
            del self._partials[partial.name]
        self._count["fetched"] += 1
        log.info("big blob is complete", blob=partial.name, size_bytes=partial.chunks.size)

    async def _fetch_all_chunks(
        self, d: Digest, chunks: ChunkList, arrived: Progress = lambda _bytes, _blobs: None
    ) -> None:
        # Each host in another order: those that begin together soon have something for each other.
        numbers = random.sample(range(len(chunks)), len(chunks))

        async def bring(number: int) -> None:
            await self._bring_chunk(d, number)
            arrived(chunks.length(number), 0)

        await _in_parallel(bring, numbers, CHUNKS_PARALLEL)
        if (partial := self._partials.get(d)) is not None:
            await self._finish(partial)

    # --- sources ---------------------------------------------------------------------------------

    def _ordered(self) -> list[BlobSource]:
        """As they were given, but those that failed lately come last."""
        now_s = time.monotonic()
        never_s = now_s - DEMERIT_S
        return sorted(self._sources, key=lambda s: self._failed_at_s.get(s.name, never_s) > never_s)

    def _blame(self, source: BlobSource, why: str) -> None:
        log.warning("source failed", source=source.name, why=why)
        self._failed_at_s[source.name] = time.monotonic()

    async def _ask_all(self, ask: _Ask, missing: BlobError) -> None:
        """Ask one source after the other; each has its part of the time."""
        failure = missing
        sources = self._ordered()
        for number, source in enumerate(sources):
            share_s = self._timeout_s / (len(sources) - number)
            try:
                # The last one ends with the limit of the whole fetch.
                async with asyncio.timeout(share_s if share_s < self._timeout_s else None):
                    return await ask(source)
            except BlobMissingError as error:
                failure = error if may_return(error) else failure
            except (BlobError, OSError) as error:  # builtins.TimeoutError is an OSError
                self._blame(source, str(error) or "it did not answer in time")
                failure = error if isinstance(error, BlobCorruptError) else failure
        raise failure

    async def _in_thread(self, call: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, call)

    def statistics(self) -> FetchStatistics:
        """Counters since the start."""
        return FetchStatistics(**self._count, running=len(self._running))


def _of_every_copy(ask: _Ask, d: Digest, offset: int) -> _Ask:
    """Asks a source again while it gives wrong bytes and has other copies."""

    async def ask_again(source: BlobSource) -> None:
        while True:
            try:
                return await ask(source)
            except BlobCorruptError:
                if not isinstance(source, HasCopies) or not await source.reject(d, offset):
                    raise

    return ask_again


async def _in_parallel(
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


def _nowhere(d: Digest) -> BlobMissingError:
    return BlobMissingError(
        f"blob {d} is not on this host and no source has it",
        hint="build the image again, or set fs.source_dir to a directory that has its blobs",
        blob=d,
    )


async def _quietly(work: Coroutine[Any, Any, None]) -> None:
    """Nobody waits for this: a failure is found again by whoever reads."""
    try:
        await work
    except (Error, OSError) as error:
        log.info("background fetch failed", why=str(error))


def _deliver(outcome: Outcome) -> None:
    if outcome is not None:
        raise outcome
