"""Gives stored files to code that runs in a thread, such as the writer of an archive."""

from __future__ import annotations

import asyncio
import concurrent.futures
import threading
from collections.abc import Awaitable, Callable, Generator, Iterable
from contextlib import suppress

from hostd.errors import BlobError, BlobMissingError, DaemonStoppedError
from hostd.fs.chunks import ChunkList
from hostd.fs.streaming.reader import SMALL_BYTES, ContentReader, blob_sizes, groups
from hostd.fs.tree import Node, Tree
from hostd.ids import Digest


class BlockingReader:
    """Create it on the event loop, and call its methods in other threads."""

    def __init__(self, reader: ContentReader) -> None:
        self._reader = reader
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()

    def chunk_list(self, blob: Digest) -> ChunkList:
        """Return the chunk list of a blob that lies elsewhere."""
        if threading.get_ident() == self._loop_thread:
            raise BlobMissingError(f"blob {blob} is not in the store", digest=blob)
        return self._wait(lambda: self._reader.fetcher.chunk_list(blob))

    def file(self, node: Node) -> Generator[bytes]:
        """Yield the content of one regular file."""
        parts = self._reader.file(node)
        try:
            while part := self._wait(lambda: anext(parts, b"")):
                yield part
        finally:
            if self._loop.is_running():  # Any thread may close this generator, so it cannot wait.
                asyncio.run_coroutine_threadsafe(parts.aclose(), self._loop)

    def files_of(self, nodes: Iterable[Node]) -> Callable[[Node], Iterable[bytes]]:
        """Return a function like ``file`` that is fast if files are asked for in this order."""
        cas = self._reader.cas
        sizes = blob_sizes(node for node in nodes if node.size <= SMALL_BYTES)
        absent = (blob for blob in sizes if not cas.has(blob))
        unread = {blob: group for group in groups(absent, sizes.__getitem__) for blob in group}
        held: dict[Digest, bytes] = {}

        def content(node: Node) -> Iterable[bytes]:
            nonlocal held
            if node.digest is None:
                return [node.inline or b""]
            if node.digest in unread:
                wanted = {blob: sizes[blob] for blob in unread[node.digest]}
                for blob in wanted:
                    del unread[blob]
                held = self._wait(lambda: self._reader.small_blobs(wanted))
            if node.digest in held:
                return [held[node.digest]]
            if node.size <= SMALL_BYTES:
                with suppress(BlobError):
                    return [cas.read(node.digest)]
            return self.file(node)

        return content

    def files_in(self, tree: Tree) -> Callable[[Node], Iterable[bytes]]:
        """Return ``files_of`` for a walk through a tree."""
        return self.files_of(node for _, node in tree.walk())

    def _wait[T](self, work: Callable[[], Awaitable[T]]) -> T:
        async def run() -> T:
            return await work()

        future = asyncio.run_coroutine_threadsafe(run(), self._loop)
        while self._loop.is_running() and not future.done():
            concurrent.futures.wait([future], timeout=1.0)
        if future.cancelled() or not future.done():
            raise DaemonStoppedError("the daemon stopped while it read from another host")
        return future.result()
