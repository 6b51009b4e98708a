"""Read blobs and their chunk lists from wherever they are, without storing the blobs."""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncGenerator, Callable
from concurrent.futures import Executor
from functools import partial

from hostd.errors import BlobCorruptError, BlobError, InvalidError
from hostd.fs.cas import CAS
from hostd.fs.chunks import BIG_BLOB_MIN, CHUNK_BYTES, ChunkList, ChunkStore, hash_of_zeros
from hostd.fs.fetching.buffers import Buffer
from hostd.fs.fetching.source_list import SourceList
from hostd.fs.fetching.threads import run_to_end
from hostd.fs.fetching.unlisted import WINDOW, ListBuilder, UnlistedBlob
from hostd.fs.fetching.window import in_order
from hostd.fs.sources import BlobSource, HasCopies
from hostd.ids import Digest, hex_of


class BlobReader:
    """Implements ``Fetcher.chunk_list`` and ``Fetcher.stream``."""

    def __init__(self, cas: CAS, store: ChunkStore, sources: SourceList, threads: Executor) -> None:
        self._cas = cas
        self._store = store
        self._sources = sources
        self._threads = threads

    async def chunk_list(self, d: Digest, size: int | None) -> ChunkList:
        """Return a blob's chunk list by the cheapest way that works."""
        found = await self.local_list(d) or await self.holders_list(d)
        if found is None:
            found = await UnlistedBlob(d, size, self._sources, self._threads).measure()
            await self._keep(d, found)
        return found

    async def local_list(
        self, d: Digest, on_progress: Callable[[], None] = lambda: None
    ) -> ChunkList | None:
        """Return the list that this host has, or can make from its own copy."""
        if (found := self._store.find(d)) is not None:
            return found
        try:
            file = self._cas.path(d).open("rb", buffering=0)
        except FileNotFoundError:
            return None
        builder = ListBuilder()
        with file:
            while await run_to_end(self._threads, partial(builder.add_from, file.fileno())):
                on_progress()
        if (found := builder.result(d)) is None:
            self._cas.quarantine(d)
        else:
            await self._keep(d, found)
        return found

    async def holders_list(self, d: Digest) -> ChunkList | None:
        """Get and keep the list of another host, if one can give it."""
        for source in self._sources.ordered():
            if isinstance(source, HasCopies) and (
                found := await source.chunk_list(d, self._sources.timeout_s)
            ):
                await self._keep(d, found)
                return found
        return None

    async def _keep(self, d: Digest, chunks: ChunkList) -> None:
        if chunks.size >= BIG_BLOB_MIN:  # hostd-fs takes every blob with a list for a big one.
            await run_to_end(self._threads, partial(self._store.keep, d, chunks))

    async def stream(self, d: Digest, size: int, offset: int, end: int) -> AsyncGenerator[bytes]:
        """Yield the blob's bytes from an offset on. Each piece has just been hashed."""
        if not 0 <= offset <= size:
            raise InvalidError(f"offset {offset} is outside blob {d}, which has {size} bytes")
        if offset == size:
            return
        with contextlib.ExitStack() as opened:
            chunks = None if size < BIG_BLOB_MIN else await self.chunk_list(d, size)
            # An open file lets the stream end well, even if the blob is collected meanwhile.
            file = await run_to_end(self._threads, partial(self._open_here, d, chunks, opened))
            read = partial(self._read, d, file)
            if chunks is None:
                whole = partial(read, size, bytes.fromhex(hex_of(d)))
                parts, skip = in_order(whole, [0], 1), offset
            else:
                _check_size(d, size, chunks.size)
                first, skip = divmod(offset, CHUNK_BYTES)
                parts = in_order(
                    lambda n: read(chunks.length(n), chunks.hash(n), n * CHUNK_BYTES),
                    range(first, -(-end // CHUNK_BYTES)),
                    WINDOW,
                )
            async with contextlib.aclosing(parts):
                async for pieces in parts:
                    for piece in pieces:
                        if skip < len(piece):
                            yield piece[skip:]
                        skip = max(skip - len(piece), 0)

    def _open_here(
        self, d: Digest, chunks: ChunkList | None, opened: contextlib.ExitStack
    ) -> int | None:
        """Open this host's copy. A damaged one will do for a blob that is checked in chunks."""
        for path in (self._cas.path(d), None if chunks is None else self._cas.damaged_file(d)):
            if path is not None:
                with contextlib.suppress(OSError):
                    return opened.enter_context(path.open("rb", buffering=0)).fileno()
        return None

    async def _read(
        self, d: Digest, file: int | None, length: int, expected: bytes, offset: int
    ) -> list[bytes]:
        """Return a range with a known hash, from this host's open copy or else from a source."""
        if length == CHUNK_BYTES and expected == hash_of_zeros(length):
            return [bytes(length)]

        def read_here(descriptor: int) -> list[bytes]:
            buffer = Buffer(d, length, expected)
            buffer.write(os.pread(descriptor, length, offset))
            return buffer.checked()

        async def ask(source: BlobSource) -> list[bytes]:
            buffer = Buffer(d, length, expected)
            await source.fetch(d, buffer, offset=offset, length=length)
            return buffer.checked()

        if file is not None:
            try:
                return await run_to_end(self._threads, partial(read_here, file))
            except BlobCorruptError, OSError:
                with contextlib.suppress(BlobError):  # A damaged copy goes to quarantine.
                    await run_to_end(self._threads, partial(self._cas.verify, d))
        return await self._sources.ask_for_bytes(d, offset, ask)


def _check_size(d: Digest, expected: int, size: int) -> None:
    if size != expected:
        raise InvalidError(f"blob {d} has {size} bytes, expected {expected}")
