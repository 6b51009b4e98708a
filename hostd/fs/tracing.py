"""Traces: what work reads of its image, so that its next start finds that already here.

The first container of a function on an image gets a root that notes which files are opened, in
order (``recording.py``; on the FUSE way hostd-fs sees every open anyway). The list goes into the
replicated state. Each later start, on any host, is accompanied by a replay: what is absent is
fetched in batches, in that order; what is here but not in memory is read ahead by the kernel. Both
run beside the container and end when no container wants them any more.

A host that lacks content also learns from what its readers ask for, which needs no special root.
That gives every kind of work a trace, and adds late imports and the used chunks of large libraries.
An image without a trace takes over what the traces of other images say about the same blobs.

Concurrency: on the daemon's loop; replays are tasks of the fetcher.
"""

from __future__ import annotations

import asyncio
import math
import os
import secrets
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Final, Literal, Protocol

from hostd.errors import Error
from hostd.fs.arrival import have_index
from hostd.fs.chunks import BIG_BLOB_MIN, CHUNK_BYTES
from hostd.fs.fetch import Fetcher
from hostd.fs.fetching.trace_reads import (
    LIBRARY_BYTES_MAX,
    Part,
    Reads,
    files_without_chunks,
    joined,
    parts_of,
    reads_of,
)
from hostd.fs.image import ImageStore
from hostd.fs.probe import FSMode
from hostd.fs.recording import READS_MAX
from hostd.fs.supervisor import Supervisor
from hostd.idle.threads import ShrinkingThreads
from hostd.ids import Digest, ImageId
from hostd.linux import libc
from hostd.log import get_logger

log = get_logger(__name__)

RECORD_S: Final = 30.0
"""How long the first start is watched; imports of large packages take 10 s."""
EXTENSIONS_MAX: Final = 9
"""A start that is still fetching its image is watched longer, so often by a third of that time."""
LARGE_IMAGE_BYTES: Final = 512 << 20
"""For a smaller image, recording a job or searching through other work's traces does not pay."""
RECORDED_JOBS_MAX: Final = 4
"""A host records only so many jobs of an image, because each run of a sweep may have a new name."""
NEWS_MIN: Final = 16
"""Fewer missed files than this are not worth a change of the cluster's state."""
REPLAY_BYTES_MAX: Final = 2 << 30
"""A replay covers at most this much, because work may also read a data set from its image."""
WARM_THREADS: Final = 16
"""The disk wants many requests at once; 16 gave 1.04 s where a plain directory took 1.21 s."""
SAMPLES: Final = 16
"""Files that are looked at to see whether the page cache is cold."""

KNOWN_MAX: Final = 256
"""Traces in memory, some 50 KiB each."""

_FIRST_MAX: Final = 90_000_000

Related = Sequence[tuple[ImageId, Reads]]
Records = Literal["always", "large", "never"]
"""On which images the first start of some work gets a recording root."""
_Key = tuple[ImageId, str]


class TraceBook(Protocol):
    """Where traces are kept; shared by all hosts."""

    async def find(self, image: ImageId, function: str) -> tuple[Reads, bool]:
        """The best trace there is, and whether it is this function's own; empty when none is."""
        ...

    async def record(self, image: ImageId, function: str, reads: Reads) -> None:
        """Keep a trace."""
        ...

    async def related(self, image: ImageId, function: str, *, any_name: bool) -> Related:
        """Return a few other traces that may name the same blobs, the most likely one first."""
        ...


class NoTraces:
    """A host without traces."""

    async def find(self, image: ImageId, function: str) -> tuple[Reads, bool]:
        """There is never one, and none is wanted."""
        return (), True

    async def record(self, image: ImageId, function: str, reads: Reads) -> None:
        """Not kept."""

    async def related(self, image: ImageId, function: str, *, any_name: bool) -> Related:
        """Return nothing."""
        return ()


@dataclass(frozen=True, slots=True)
class Recording:
    """The first start of a function, while it is watched."""

    name: str
    """In hostd-fs: a number below /rec, or the name of an image that is served to one root."""
    image: ImageId
    function: str


@dataclass(slots=True)
class _Replay:
    """The work of one name on one image, for as long as it has containers here."""

    is_cold: bool = False
    """This host lacks some of the image."""
    task: asyncio.Task[None] | None = None
    roots: set[str] = field(default_factory=set)
    """Containers that want it."""
    reads: Reads = ()
    asked: dict[Part, None] = field(default_factory=dict)
    """What any reader of this host has asked for since the trace was last extended."""
    asked_at_s: float = -math.inf
    timer: asyncio.TimerHandle | None = None


class Tracer:
    """Records and replays traces for the roots of a host."""

    def __init__(
        self, images: ImageStore, fetcher: Fetcher, supervisor: Supervisor, book: TraceBook
    ) -> None:
        self._images = images
        self._cas = images.cas
        self._fetcher = fetcher
        self._book = book
        self._supervisor = supervisor
        self._numbers = count(secrets.randbelow(_FIRST_MAX))
        """Roots of an earlier daemon may still use its numbers."""
        self._known: dict[tuple[ImageId, str], tuple[Reads, bool]] = {}
        """Functions' own traces: a store is asked once."""
        self._recordings: dict[str, Recording] = {}
        self._served: dict[str, str] = {}
        """Roots whose image hostd-fs serves under a name of its own."""
        self._under_way: set[tuple[ImageId, str]] = set()
        self._replays: dict[tuple[ImageId, str], _Replay] = {}
        self._threads = ShrinkingThreads(WARM_THREADS, "hostd-warm")
        self._recorded_jobs: deque[ImageId] = deque(maxlen=KNOWN_MAX)
        self._heritage: dict[_Key, Reads] = {}
        """What was taken over from other traces. Finding it takes a walk through the index."""
        self._writing = asyncio.Lock()
        fetcher.on_read = self._note_read

    def adopt(self, served: Mapping[str, str]) -> None:
        """Take over an earlier daemon's roots, by the images that hostd-fs serves to them alone."""
        self._served.update(served)
        for name in list(self._supervisor.slots.named):
            if "@" in name and name not in served.values():
                self._supervisor.drop_image(name)

    async def begin(
        self,
        root: str,
        image: ImageId,
        function: str,
        mode: FSMode,
        *,
        records: Records,
        is_cold: bool,
    ) -> Recording | None:
        """A root of an image is about to be made for some work: replay, and maybe record.

        Args:
            is_cold: this host lacks some of the image.
        """
        key = (image, function)
        if is_cold:
            self._replay(root, key, None)
        if records == "never" or (records == "large" and not self._is_worth_recording(image)):
            return None
        reads, is_own = self._known.get(key) or await self._book.find(image, function)
        if is_own:
            self._known[key] = (reads, True)
            while len(self._known) > KNOWN_MAX:
                del self._known[next(iter(self._known))]
        if reads and records == "always" and not is_cold:
            self._replay(root, key, reads)
        if is_own or key in self._under_way:
            return None
        self._under_way.add(key)
        if records == "large":
            self._recorded_jobs.append(image)
        number = next(self._numbers)
        name = f"{image}@{number}" if mode == "fuse" else str(number)
        recording = self._recordings[root] = Recording(name, image, function)
        if mode == "fuse":
            self._served[root] = name
        self._fetcher.spawn(self._finish_later(root))
        return recording

    def _is_worth_recording(self, image: ImageId) -> bool:
        if not self._fetcher.sources:  # No other host could use the trace.
            return False
        return self._is_large(image) and self._recorded_jobs.count(image) < RECORDED_JOBS_MAX

    def _is_large(self, image: ImageId) -> bool:
        return self._images.manifest(image).size_bytes >= LARGE_IMAGE_BYTES

    async def _finish_later(self, root: str) -> None:
        await asyncio.sleep(RECORD_S)
        # Beyond a slow link the imports take longer, and files that came in a batch are not missed.
        for _ in range(EXTENSIONS_MAX):
            recording = self._recordings.get(root)
            replay = recording and self._replays.get((recording.image, recording.function))
            if not replay or time.monotonic() - replay.asked_at_s > RECORD_S / 3:
                break
            await asyncio.sleep(RECORD_S / 3)
        await self.finish(root)

    async def finish(self, root: str) -> None:
        """Keep what the root's first start read, if that was watched. May be repeated."""
        recording = self._recordings.pop(root, None)
        if recording is None:
            return
        try:
            digests = await self._supervisor.collect(recording.name)
            reads = await asyncio.to_thread(self._reads_of, recording.image, map(Part, digests))
            if reads:
                await self._extend((recording.image, recording.function), reads)
                log.info("trace recorded", image=recording.image, files=len(reads))
        except (Error, OSError) as error:
            log.warning("trace is lost", image=recording.image, why=str(error))
        finally:
            self._under_way.discard((recording.image, recording.function))

    def _reads_of(self, image: ImageId, parts: Iterable[Part]) -> Reads:
        return reads_of(self._images.open_index(image), parts)

    def _parts_of(self, image: ImageId, reads: Reads) -> dict[Part, int]:
        return parts_of(self._images.open_index(image), reads)

    async def _extend(self, key: _Key, reads: Reads, *, borrowed: Reads = ()) -> None:
        """Add entries to a trace. A new trace begins with the ``borrowed`` ones."""
        async with self._writing:
            known, is_own = await self._book.find(*key)
            extended = joined(known if is_own else borrowed, reads)
            if not is_own or len(extended) > len(known):
                await self._book.record(*key, extended)
                self._known.pop(key, None)

    def let_go(self, root: str) -> None:
        """A root is gone: end what only it wanted."""
        name = self._served.pop(root, None)
        if name is not None:
            self._supervisor.drop_image(ImageId(name))
        for key, replay in list(self._replays.items()):
            replay.roots.discard(root)
            if not replay.roots:
                if replay.task is not None:
                    replay.task.cancel()
                self._learn_now(key, replay)
                del self._replays[key]

    # --- learning from readers -------------------------------------------------------------------

    def _note_read(self, blob: Digest, chunk: int | None) -> None:
        for key, replay in self._replays.items():
            if replay.is_cold and len(replay.asked) < READS_MAX:
                replay.asked[Part(blob, chunk)] = None
                replay.asked_at_s = time.monotonic()
                if replay.timer is None:
                    loop = asyncio.get_running_loop()
                    replay.timer = loop.call_later(RECORD_S, self._learn_now, key, replay)

    def _learn_now(self, key: _Key, replay: _Replay) -> None:
        if replay.timer is not None:
            replay.timer.cancel()
            replay.timer = None
            self._fetcher.spawn(self._learn(key, replay, list(replay.asked)))
            replay.asked.clear()

    async def _learn(self, key: _Key, replay: _Replay, asked: Sequence[Part]) -> None:
        reads = await self._in_thread(lambda: self._news_among(asked, key[0], replay.reads))
        if reads:
            # No reader misses what a replay has fetched, so the new trace must keep that too.
            await self._extend(key, reads, borrowed=replay.reads)
            replay.reads = joined(replay.reads, reads)

    def _news_among(self, asked: Sequence[Part], image: ImageId, known: Reads) -> Reads:
        """In a thread: return entries for the image's parts, if the trace lacks enough of them."""
        parts = self._parts_of(image, known)
        whole = {part.blob for part, size in parts.items() if size <= LIBRARY_BYTES_MAX}
        new = [each for each in asked if each not in parts and each.blob not in whole]
        if not _is_news(new):
            return ()
        own = self._images.open_index(image).digests()  # The others belong to volumes, say.
        if not _is_news([each for each in new if each.blob in own]):
            return ()
        return self._reads_of(image, asked)

    # --- replay ----------------------------------------------------------------------------------

    def _replay(self, root: str, key: _Key, reads: Reads | None) -> None:
        """Replay these entries. A cold host gives None, and looks for them in the background."""
        replay = self._replays.setdefault(key, _Replay())
        replay.roots.add(root)
        replay.is_cold = reads is None
        if replay.task is None or replay.task.done():
            work = self._bring_best(key, replay) if reads is None else self._bring(key[0], reads)
            replay.task = self._fetcher.spawn(work)

    async def _bring_best(self, key: _Key, replay: _Replay) -> None:
        """Replay the image's trace, and beside it what other traces add."""
        image = key[0]
        reads, is_own = await self._book.find(*key)
        replay.reads = joined(replay.reads, reads)

        async def bring_inherited() -> None:
            inherited = await self._inherited(key, reads, is_own=is_own)
            replay.reads = joined(replay.reads, inherited)
            await self._bring(image, inherited)

        await asyncio.gather(self._bring(image, reads), bring_inherited())

    async def _inherited(self, key: _Key, reads: Reads, *, is_own: bool) -> Reads:
        """Return what other traces say about this image's blobs.

        Work with a trace of its own takes only the chunks of its large files from them.
        """
        if key in self._heritage:
            return self._heritage[key]
        image = key[0]
        parts = await self._in_thread(lambda: self._parts_of(image, reads))
        unknown = files_without_chunks(parts)
        if is_own and not unknown:
            return ()
        found: list[Part] = []
        for other, entries in await self._book.related(*key, any_name=self._is_large(image)):
            with suppress(Error):  # That image may have been deleted.
                await have_index(self._images, self._fetcher, other)
                theirs = await self._in_thread(partial(self._parts_of, other, entries))
                found += [each for each in theirs if not is_own or each.blob in unknown]
        if not found:
            return ()
        inherited = await self._in_thread(lambda: self._reads_of(image, found))
        self._heritage[key] = inherited
        while len(self._heritage) > KNOWN_MAX:
            del self._heritage[next(iter(self._heritage))]
        return inherited

    async def _bring(self, image: ImageId, reads: Reads) -> None:
        if not reads:
            return
        absent = await self._in_thread(lambda: self._absent(image, reads))
        files = [(part.blob, size) for part, size in absent.items() if part.chunk is None]
        libraries = (d for d, size in files if size >= BIG_BLOB_MIN)
        chunks = [(blob, chunk) for blob, chunk in absent if chunk is not None]
        # What fails here fails again, with its reason, when somebody reads it.
        await asyncio.gather(
            self._fetcher.fetch_many(files),
            self._fetcher.fetch_chunks(chunks),
            *map(self._fetcher.fetch, libraries),
            return_exceptions=True,
        )

    def _absent(self, image: ImageId, reads: Reads) -> dict[Part, int]:
        """In a thread: return what must be fetched. If that is nothing, warm the page cache."""
        parts = self._parts_of(image, reads)
        room = REPLAY_BYTES_MAX
        absent = {}
        for part, size in parts.items():
            if part.chunk is None and size > LIBRARY_BYTES_MAX:
                continue
            room -= size if part.chunk is None else CHUNK_BYTES
            if room >= 0 and not self._cas.has(part.blob):
                absent[part] = size
        if not absent:
            self._warm([part.blob for part in parts if part.chunk is None])
        return absent

    def _warm(self, blobs: Sequence[Digest]) -> None:
        """In a thread: have the kernel read files that are not in its page cache."""
        samples = blobs[:: max(1, len(blobs) // SAMPLES)]
        if sum(map(self._is_cold, samples)) * 4 <= len(samples):
            return
        # No futures are awaited here: this thread only hands the work to the others.
        for start in range(WARM_THREADS - 1):
            self._threads.submit(self._read_ahead, blobs[start :: WARM_THREADS - 1])

    def _path(self, d: Digest) -> str:
        return self._cas.disks.holder(d).file(d)

    def _is_cold(self, d: Digest) -> bool:
        try:
            fd = os.open(self._path(d), os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return False
        try:
            return libc.read_cached(fd, bytearray(1), 0) == 0
        except OSError:
            return True
        finally:
            os.close(fd)

    def _read_ahead(self, blobs: Sequence[Digest]) -> None:
        for d in blobs:
            try:
                fd = os.open(self._path(d), os.O_RDONLY | os.O_CLOEXEC)
            except FileNotFoundError:
                continue
            try:
                os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_WILLNEED)
            finally:
                os.close(fd)

    async def _in_thread[T](self, call: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, call)

    def close(self) -> None:
        """Let the threads end."""
        self._threads.shutdown(wait=False, cancel_futures=True)


def _is_news(parts: Sequence[Part]) -> bool:
    return len(parts) >= NEWS_MIN or any(each.chunk is not None for each in parts)
