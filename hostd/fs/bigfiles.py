"""hostd-fs's side of big blobs: files that can be read while their chunks arrive.

The daemon writes chunks into a partial file and hashes them (``chunks.py``, ``fetch.py``); here
that file is read, after the daemon has said that the chunk is in it. Each chunk is asked for once
while the file is open, and again if the daemon has dropped it (``fetching/drop_counters.py``).
When the blob is complete the file is renamed, which an open file does not
notice; when another file took its place (it was deleted and is fetched again), the new one is
opened and nothing is taken for granted. Chunks of a blob that is complete, but was not hashed since
the disk was mounted, are hashed here when they are first read.

Handlers raise OSError. No outside library here.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import chain
from typing import Final

from blake3 import blake3

from hostd.errors import BlobMissingError, Error
from hostd.fs.cas import CAS
from hostd.fs.chunks import BIG_BLOB_MIN, CHUNK_BYTES, ChunkStore
from hostd.fs.fetching.drop_counters import DropCounters
from hostd.ids import Digest, digest, hex_of
from hostd.linux import libc
from hostd.log import get_logger
from hostd.memory import aligned_buffer

log = get_logger(__name__)

INODE_BIT: Final = 1 << 62
"""Set in the inode numbers of /data's files; the other bits are the digest's first 60."""
_DIGITS: Final = 15

ATTEMPTS_MAX: Final = 8
"""Questions for one chunk. Each file that takes the blob's place meanwhile costs one or two."""

DROPS_MAX: Final = 100
"""A read fails when its chunks are dropped under it so many times."""

REPLY_BYTES: Final = 1 << 20
"""The kernel asks for no more at a time."""
_reply = aligned_buffer(REPLY_BYTES)

FetchChunk = Callable[[Digest, int], Awaitable[None]]
ReadInThread = Callable[[Callable[[], bytes]], Awaitable[bytes]]


class _BigFile:
    """A blob that somebody has open."""

    __slots__ = ("descriptor", "is_suspect", "known", "size", "users", "version")

    def __init__(self, size: int) -> None:
        self.size = size
        self.users = 0
        self.descriptor = -1
        self.version = 0
        """Counts the descriptors."""
        self.known: dict[int, bytes] = {}
        """Chunks that were in the file behind the descriptor, each with its drop counter."""
        self.is_suspect = False
        """That file is complete, and has changed or was not hashed since the disk was mounted."""


class BigFiles:
    """Big blobs by name, and by the inode numbers that /data gives them."""

    def __init__(
        self,
        cas: CAS,
        *,
        fetch_chunk: FetchChunk,
        released: Callable[[Digest], None],
        read_in_thread: ReadInThread,
    ) -> None:
        self._cas = cas
        self._chunks = ChunkStore(cas)
        self._drops = DropCounters(cas.root)
        self._fetch_chunk = fetch_chunk
        self._released = released
        self._read_in_thread = read_in_thread
        self._names: dict[int, Digest] = {}
        self._open: dict[Digest, _BigFile] = {}

    # --- names -----------------------------------------------------------------------------------

    def size(self, d: Digest) -> int | None:
        """Bytes of a big blob, or None: it is small, or unknown here."""
        file = self._open.get(d)
        if file is not None and file.size >= BIG_BLOB_MIN:
            return file.size
        chunks = self._chunks.find(d)
        return None if chunks is None else chunks.size

    def served_size(self, d: Digest) -> int | None:
        """Return the size of a big blob, or of a small one that is on this host."""
        with suppress(BlobMissingError):
            return self.size(d) or self._cas.size(d)
        return None

    def inode(self, d: Digest) -> int:
        """The inode number of a blob's file in /data; the same in every hostd-fs."""
        inode = INODE_BIT | int(hex_of(d)[:_DIGITS], 16)
        self._names[inode] = d
        return inode

    def name(self, inode: int) -> Digest:
        """The blob behind an inode; ESTALE when there is none."""
        found = self._names.get(inode)
        if found is None:
            # An earlier hostd-fs gave this number to the kernel.
            start = f"{inode ^ INODE_BIT:0{_DIGITS}x}"
            here = map(hex_of, self._cas.names(int(start[:2], 16)))
            digits = next(
                (name for name in chain(self._chunks.names(), here) if name.startswith(start)), None
            )
            if digits is None:
                raise OSError(errno.ESTALE, "no such blob")
            found = self._names[inode] = digest(digits)
        return found

    # --- contents --------------------------------------------------------------------------------

    def open(self, d: Digest) -> None:
        """Make a blob readable until as many ``release`` calls; EIO when it is unknown."""
        file = self._open.get(d)
        if file is None:
            size = self.served_size(d)
            if size is None:
                raise OSError(errno.EIO, "the blob has no chunks")
            file = self._open[d] = _BigFile(size)
        file.users += 1

    async def read(self, d: Digest, offset: int, size: int) -> bytes | memoryview:
        """At most ``size`` bytes from ``offset``; waits for their chunks.

        Raises:
            OSError: EIO when a chunk cannot be had.
        """
        if d not in self._open:
            self.open(d)  # By an earlier hostd-fs, whose files live on in the kernel.
        file = self._open[d]
        wanted = max(0, min(size, file.size - offset))
        if not wanted:
            return b""
        numbers = range(offset // CHUNK_BYTES, (offset + wanted - 1) // CHUNK_BYTES + 1)
        for _ in range(DROPS_MAX):
            # Again from the first: when another file takes the blob's place, nothing is known.
            while lacking := [number for number in numbers if number not in file.known]:
                await self._bring(d, file, lacking[0])
            version, before = file.version, [file.known[number] for number in numbers]
            try:
                data = await read_file(file.descriptor, wanted, offset, self._read_in_thread)
            except OSError:
                if file.version == version:
                    raise
                continue  # Another reader has closed the descriptor.
            if file.version == version and before == [self._drops.read(d, n) for n in numbers]:
                return data
            for number in numbers:
                file.known.pop(number, None)
        raise OSError(errno.EIO, "the disk has no room to hold a chunk until it is read")

    async def _bring(self, d: Digest, file: _BigFile, number: int) -> None:
        """Wait until a chunk is in the file behind the descriptor."""
        for _ in range(ATTEMPTS_MAX):
            version, drops = file.version, self._drops.read(d, number)
            await self._ask(d, number)
            try:
                self._follow(d, file)
            except FileNotFoundError:  # It was deleted to make room.
                continue
            # The answer was about this file only if it was the blob's before the question, too.
            if file.version != version:
                continue
            is_good = not file.is_suspect or await self._is_good(d, file, number)
            if file.version != version:
                continue
            if is_good:
                # No await here: the descriptor and what is known of it change together.
                file.known[number] = drops
                return
            log.error("blob was damaged on the disk and is in quarantine", blob=d)
            self._cas.quarantine(d)
        raise OSError(errno.EIO, "the blob is replaced again and again")

    async def _ask(self, d: Digest, number: int) -> None:
        try:
            await self._fetch_chunk(d, number)
        except Error as error:
            log.warning("chunk cannot be had", blob=d, chunk=number, why=error.text)
            raise OSError(errno.EIO, error.text) from error

    async def _is_good(self, d: Digest, file: _BigFile, number: int) -> bool:
        """Hash a chunk of a blob that is on this host."""
        chunks = self._chunks.find(d)
        if chunks is None:
            return file.size < BIG_BLOB_MIN and self._cas.is_whole(d)
        descriptor = os.dup(file.descriptor)  # Another reader may close the first.
        try:
            start, length = number * CHUNK_BYTES, chunks.length(number)
            data = await self._read_in_thread(lambda: os.pread(descriptor, length, start))
        finally:
            os.close(descriptor)
        return blake3(data, max_threads=blake3.AUTO).digest() == chunks.hash(number)

    def _follow(self, d: Digest, file: _BigFile) -> None:
        """Have the descriptor of the file that holds the blob now."""
        fresh, is_complete = self._open_any(d)
        if file.descriptor >= 0:
            if os.path.sameopenfile(fresh, file.descriptor):
                os.close(fresh)
                return
            os.close(file.descriptor)
            file.known.clear()
        file.descriptor = fresh
        file.version += 1
        self._cas.refresh()
        is_changed = is_complete and not self._cas.is_trusted(d) and bool(self._chunks.find(d))
        file.is_suspect = is_changed or (is_complete and bool(self._cas.unhashed([d])))

    def _open_any(self, d: Digest) -> tuple[int, bool]:
        """A descriptor, and whether it is of the whole blob.

        That comes first: a build or a pull may have stored it beside a partial file, which then
        keeps its holes. And last, since a partial file moves there when it is complete.
        """
        for is_whole in (True, False, True):
            path = self._cas.path(d) if is_whole else self._chunks.partial_path(d)
            with suppress(FileNotFoundError):
                return os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC), is_whole
        raise FileNotFoundError(errno.ENOENT, "the blob is gone")

    def release(self, d: Digest) -> None:
        """Undo one ``open``."""
        file = self._open.get(d)
        if file is None:
            return
        file.users -= 1
        if file.users <= 0:
            del self._open[d]
            self._released(d)
            if file.descriptor >= 0:
                os.close(file.descriptor)


async def read_file(
    descriptor: int, wanted: int, offset: int, in_thread: ReadInThread
) -> bytes | memoryview:
    """Exactly these bytes of a file: from the page cache, or in a thread when the disk is needed.

    They stay as they are until the caller awaits something else: replies share one buffer. A new
    one of 1 MiB for each costs as much as the copy into it, for page faults and zeros.

    Raises:
        OSError: EIO when the file is shorter.
    """
    cached = _read_cached(descriptor, wanted, offset)
    if len(cached) == wanted:
        return cached
    data = await in_thread(lambda: os.pread(descriptor, wanted, offset))
    if len(data) != wanted:
        raise OSError(errno.EIO, "the blob is shorter than its index says")
    return data


def _read_cached(descriptor: int, size: int, offset: int) -> memoryview:
    """What the page cache has of this range; short or empty when the disk is needed."""
    buffer = _reply[:size] if size <= REPLY_BYTES else memoryview(bytearray(size))
    try:
        count = libc.read_cached(descriptor, buffer, offset)
    except OSError as error:
        # EOPNOTSUPP: this file system cannot say; the thread will read.
        if error.errno not in (errno.EAGAIN, errno.EOPNOTSUPP):
            raise
        return memoryview(b"")
    return buffer[:count]
