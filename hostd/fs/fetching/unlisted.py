"""Read a big blob for which nobody has a chunk list.

Buckets and directories only give ranges of bytes. The blob is then read in order and hashed as a
whole, and none of it counts before that hash is right. The pass yields the chunk list. It needs no
size, because the blob ends where the hash equals its name.
"""

from __future__ import annotations

import contextlib
import itertools
import os
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Executor
from functools import partial
from typing import Final

from blake3 import blake3

from hostd.errors import BlobCorruptError, BlobError
from hostd.fs.cas import CAS
from hostd.fs.chunks import CHUNK_BYTES, ChunkList, ChunkStore, hash_of_zeros
from hostd.fs.durable import storage_errors
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.fetching.buffers import Buffer
from hostd.fs.fetching.source_list import SourceList
from hostd.fs.fetching.threads import run_to_end
from hostd.fs.fetching.window import in_order
from hostd.fs.sources import BlobSource, HasCopies, MayRot
from hostd.fs.stamps import stamp_of
from hostd.fs.writer import BLOB_MODE
from hostd.ids import Digest, digest, hex_of

WINDOW: Final = 6
"""Chunks that are on their way at once."""


class ListBuilder:
    """Hashes a blob and its chunks in one pass."""

    def __init__(self) -> None:
        self.size = 0
        self.hashes: list[bytes] = []
        self._whole = blake3()

    def add(self, pieces: Sequence[bytes]) -> None:
        """Take the next chunk."""
        chunk = blake3()
        for piece in pieces:
            chunk.update(piece)
            self._whole.update(piece)
            self.size += len(piece)
        self.hashes.append(chunk.digest())

    def add_from(self, descriptor: int) -> bool:
        """Take the next chunk from a file; return whether it was a full one."""
        if data := os.pread(descriptor, CHUNK_BYTES, self.size):
            self.add([data])
        return len(data) == CHUNK_BYTES

    def would_end(self, d: Digest, pieces: Sequence[bytes]) -> bool:
        """Return whether these pieces are all that the blob lacks."""
        return self._whole.copy().update(b"".join(pieces)).hexdigest() == hex_of(d)

    def result(self, d: Digest) -> ChunkList | None:
        """Return the chunk list if the bytes so far are the blob."""
        if self._whole.hexdigest() != hex_of(d):
            return None
        return ChunkList(self.size, b"".join(self.hashes))


class UnlistedBlob:
    """One big blob that is read without a chunk list."""

    def __init__(self, d: Digest, size: int | None, sources: SourceList, threads: Executor) -> None:
        self._name = d
        self._size = size
        self._sources = sources
        self._threads = threads

    async def measure(self) -> ChunkList:
        """Read the blob, store nothing, and return its chunk list."""

        async def attempt(sources: SourceList) -> ChunkList:
            builder = ListBuilder()
            return await self._read(
                sources, builder, lambda p: run_to_end(self._threads, partial(builder.add, p))
            )

        return await self._from_any_copy(attempt)

    async def download(self, cas: CAS, store: ChunkStore, arrived: Callable[[int], None]) -> None:
        """Store the blob and its chunk list. An interrupted download goes on where it ended.

        ``arrived`` is told how many bytes are here in all.
        """
        # Unchecked bytes stay out of the blob's own partial file, which containers may read.
        path = store.partial_path(digest(blake3(b"unlisted " + self._name.encode()).hexdigest()))
        if not path.exists():
            path = cas.directory_for(CHUNK_BYTES).partial / path.name
        room = partial(cas.wait_for_room, CHUNK_BYTES, cas.disks.around(path))
        with storage_errors():
            file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, BLOB_MODE | 0o200)

        def adopt(chunks: ChunkList) -> None:
            with storage_errors():
                os.fchmod(file, BLOB_MODE)
                os.fdatasync(file)
                store.keep(self._name, chunks)
                cas.note_fetched([self._name])
                status = cas.adopt(self._name, str(path))
            cas.record([(bytes.fromhex(hex_of(self._name)), stamp_of(status))])

        try:
            chunks = await self._from_any_copy(partial(self._append, room, file, arrived))
            await run_to_end(self._threads, partial(adopt, chunks))
        finally:
            if not os.fstat(file).st_size:
                path.unlink(missing_ok=True)
            os.close(file)

    async def _append(
        self,
        room: Callable[[], Awaitable[None]],
        file: int,
        arrived: Callable[[int], None],
        sources: SourceList,
    ) -> ChunkList:
        builder = ListBuilder()
        os.ftruncate(file, os.fstat(file).st_size // CHUNK_BYTES * CHUNK_BYTES)
        while await run_to_end(self._threads, partial(builder.add_from, file)):
            arrived(builder.size)

        def write(pieces: Sequence[bytes]) -> None:
            start = builder.size
            builder.add(pieces)
            with storage_errors(), open(file, "r+b", closefd=False) as out:
                if builder.hashes[-1] == hash_of_zeros(CHUNK_BYTES):
                    out.truncate(builder.size)
                else:
                    out.seek(start)
                    out.writelines(pieces)

        async def take(pieces: Sequence[bytes]) -> None:
            await room()
            await run_to_end(self._threads, partial(write, pieces))
            arrived(builder.size)

        try:
            return builder.result(self._name) or await self._read(sources, builder, take)
        except BlobCorruptError:
            await run_to_end(self._threads, partial(os.ftruncate, file, 0))
            raise

    async def _from_any_copy(
        self, attempt: Callable[[SourceList], Awaitable[ChunkList]]
    ) -> ChunkList:
        """Read from all holders. If the hash is wrong, nobody knows whose fault it is: try each."""
        try:
            return await attempt(self._sources)
        except BlobCorruptError:
            for source in self._sources.ordered():
                for copy in source.copies() if isinstance(source, HasCopies) else [source]:
                    with contextlib.suppress(BlobError, HolderAwayError):
                        return await attempt(SourceList([copy], self._sources.timeout_s))
                if isinstance(source, MayRot):
                    await source.suspect(self._name)
            raise

    async def _read(
        self,
        sources: SourceList,
        builder: ListBuilder,
        take: Callable[[Sequence[bytes]], Awaitable[None]],
    ) -> ChunkList:
        """Give ``take`` the chunks that the builder lacks; it adds them to the builder."""
        d, size = self._name, self._size

        async def read(offset: int) -> list[bytes]:
            length = CHUNK_BYTES if size is None else min(CHUNK_BYTES, size - offset)

            async def ask(source: BlobSource) -> list[bytes]:
                buffer = Buffer(d, length)
                try:
                    await source.fetch(d, buffer, offset=offset, length=length)
                except OSError:
                    # A bucket refuses to go on at the end of a blob.
                    if size is not None or not builder.would_end(d, buffer.pieces):
                        raise
                return buffer.pieces

            return await sources.ask_for_bytes(d, offset, ask)

        if size is None:
            chunks = in_order(read, itertools.count(builder.size, CHUNK_BYTES), 1)
        else:
            chunks = in_order(read, range(builder.size, size, CHUNK_BYTES), WINDOW)
        async with contextlib.aclosing(chunks):
            async for pieces in chunks:
                if pieces:
                    await take(pieces)
                if builder.result(d) or sum(map(len, pieces)) < CHUNK_BYTES:
                    break
        if (found := builder.result(d)) is None:
            text = f"the {builder.size} bytes that arrived do not make blob {d}"
            raise BlobCorruptError(text, digest=d)
        return found
