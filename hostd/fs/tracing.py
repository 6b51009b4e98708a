"""Traces: what the first start of a function reads, so that the next one finds it already here.

The first container of a function on an image gets a root that notes which files are opened, in
order (``recording.py``; on the FUSE way hostd-fs sees every open anyway). The list goes into the
replicated state. Each later start, on any host, is accompanied by a replay: what is absent is
fetched in batches, in that order; what is here but not in memory is read ahead by the kernel. Both
run beside the container and end when no container wants them any more.

Concurrency: on the daemon's loop; replays are tasks of the fetcher.
"""

from __future__ import annotations

import asyncio
import os
import secrets
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import count
from typing import Final, Protocol, TypeVar

from hostd import libc
from hostd.errors import Error
from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.fs.fetch import Fetcher
from hostd.fs.image import ImageStore
from hostd.fs.probe import FSMode
from hostd.fs.supervisor import Supervisor
from hostd.ids import Digest, ImageId
from hostd.log import get_logger

log = get_logger(__name__)

RECORD_S: Final = 30.0
"""How long the first start is watched; imports of large packages take 10 s."""
LIBRARY_BYTES_MAX: Final = 64 << 20
"""Big blobs up to this size are fetched whole: libraries, which are read here and there. Models are
read in order, and ahead."""
WARM_THREADS: Final = 16
"""The disk wants many requests at once; 16 gave 1.04 s where a plain directory took 1.21 s."""
SAMPLES: Final = 16
"""Files that are looked at to see whether the page cache is cold."""

KNOWN_MAX: Final = 256
"""Traces in memory, some 50 KiB each."""

_FIRST_MAX: Final = 90_000_000

T = TypeVar("T")
Reads = Sequence[int]
"""Node numbers of files in an image's index, in the order in which they were opened."""


class TraceBook(Protocol):
    """Where traces are kept; shared by all hosts."""

    async def find(self, image: ImageId, function: str) -> tuple[Reads, bool]:
        """The best trace there is, and whether it is this function's own; empty when none is."""
        ...

    async def record(self, image: ImageId, function: str, reads: Reads) -> None:
        """Keep a trace."""
        ...


class NoTraces:
    """A host without traces."""

    async def find(self, image: ImageId, function: str) -> tuple[Reads, bool]:
        """There is never one, and none is wanted."""
        return (), True

    async def record(self, image: ImageId, function: str, reads: Reads) -> None:
        """Not kept."""


@dataclass(frozen=True, slots=True)
class Recording:
    """The first start of a function, while it is watched."""

    name: str
    """In hostd-fs: a number below /rec, or the name of an image that is served to one root."""
    image: ImageId
    function: str


@dataclass(slots=True)
class _Replay:
    task: asyncio.Task[None]
    roots: set[str] = field(default_factory=set)
    """Containers that want it."""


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
        self._threads = ThreadPoolExecutor(WARM_THREADS, "hostd-warm")

    def adopt(self, served: Mapping[str, str]) -> None:
        """Take over an earlier daemon's roots, by the images that hostd-fs serves to them alone."""
        self._served.update(served)
        for name in list(self._supervisor.slots.named):
            if "@" in name and name not in served.values():
                self._supervisor.drop_image(name)

    async def begin(
        self, root: str, image: ImageId, function: str, mode: FSMode
    ) -> Recording | None:
        """A root of an image is about to be made for a function: replay, and maybe record."""
        key = (image, function)
        reads, is_own = self._known.get(key) or await self._book.find(image, function)
        if is_own:
            self._known[key] = (reads, True)
            while len(self._known) > KNOWN_MAX:
                del self._known[next(iter(self._known))]
        if reads:
            self._replay(root, key, reads)
        if is_own or key in self._under_way:
            return None
        self._under_way.add(key)
        number = next(self._numbers)
        name = f"{image}@{number}" if mode == "fuse" else str(number)
        recording = self._recordings[root] = Recording(name, image, function)
        if mode == "fuse":
            self._served[root] = name
        self._fetcher.spawn(self._finish_later(root))
        return recording

    async def _finish_later(self, root: str) -> None:
        await asyncio.sleep(RECORD_S)
        await self.finish(root)

    async def finish(self, root: str) -> None:
        """Keep what the root's first start read, if that was watched. May be repeated."""
        recording = self._recordings.pop(root, None)
        if recording is None:
            return
        try:
            digests = await self._supervisor.collect(recording.name)
            reads = await asyncio.to_thread(self._nodes_of, recording.image, digests)
            if reads:
                await self._book.record(recording.image, recording.function, reads)
                log.info("trace recorded", image=recording.image, files=len(reads))
        except (Error, OSError) as error:
            log.warning("trace is lost", image=recording.image, why=str(error))
        finally:
            self._under_way.discard((recording.image, recording.function))

    def _nodes_of(self, image: ImageId, digests: Sequence[Digest]) -> Reads:
        """In a thread: where these blobs are in the image; those of other layers are left out."""
        reader = self._images.open_index(image)
        nodes: dict[Digest, int] = {}
        for _, nid in reader.walk():
            if (d := reader.digest(nid)) is not None:
                nodes.setdefault(d, nid)
        return tuple(nodes[d] for d in digests if d in nodes)

    def let_go(self, root: str) -> None:
        """A root is gone: end what only it wanted."""
        name = self._served.pop(root, None)
        if name is not None:
            self._supervisor.drop_image(ImageId(name))
        for key, replay in list(self._replays.items()):
            replay.roots.discard(root)
            if not replay.roots:
                replay.task.cancel()
                del self._replays[key]

    # --- replay ----------------------------------------------------------------------------------

    def _replay(self, root: str, key: tuple[ImageId, str], reads: Reads) -> None:
        replay = self._replays.get(key)
        if replay is None or replay.task.done():
            task = self._fetcher.spawn(self._bring(key[0], reads))
            if task is None:
                return
            replay = self._replays[key] = _Replay(task)
        replay.roots.add(root)

    async def _bring(self, image: ImageId, reads: Reads) -> None:
        blobs = await self._in_thread(lambda: self._blobs_of(image, reads))
        absent = [(d, size) for d, size in blobs if not self._cas.has(d)]
        if not absent:
            await self._in_thread(lambda: self._warm([d for d, _ in blobs]))
            return
        libraries = (d for d, size in absent if BIG_BLOB_MIN <= size <= LIBRARY_BYTES_MAX)
        # What fails here fails again, with its reason, when somebody reads it.
        await asyncio.gather(
            self._fetcher.fetch_many(absent),
            *map(self._fetcher.fetch, libraries),
            return_exceptions=True,
        )

    def _blobs_of(self, image: ImageId, reads: Reads) -> list[tuple[Digest, int]]:
        reader = self._images.open_index(image)
        return [
            (d, reader.stat(nid).size) for nid in reads if (d := reader.digest(nid)) is not None
        ]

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

    async def _in_thread(self, call: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, call)

    def close(self) -> None:
        """Let the threads end."""
        self._threads.shutdown(wait=False, cancel_futures=True)
