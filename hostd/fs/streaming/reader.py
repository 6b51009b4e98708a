"""Reads files and ranges of them on the event loop. Every byte is hashed before it is given."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Final

from blake3 import blake3

from hostd.errors import BlobError, BlobMissingError
from hostd.fs.cas import CAS
from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.fs.fetch import Fetcher
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.fetching.waiting_reads import ASK_AGAIN_S
from hostd.fs.fetching.window import in_order
from hostd.fs.sources import BATCH_BLOBS_MAX
from hostd.fs.tree import Node
from hostd.fs.versions.pieces import pieces_of
from hostd.idle.threads import ShrinkingThreads
from hostd.ids import Digest, hex_of

SMALL_BYTES: Final = 1 << 20
"""Files up to this size are read whole, and many of them together."""
GROUP_BYTES, GROUP_FILES = 2 << 20, 256
BATCHES_AT_ONCE: Final = 4
THREADS: Final = 8
"""The reader has its own, because all threads of the loop may be waiting for it."""
LAST_TRY_S: Final = 10.0
"""After a source has failed a batch, each blob gets at least this time to come from another."""
FAILED_S: Final = 3.0
"""A client whose download broke off asks again within this time, and is not kept waiting twice."""


def groups[T](
    items: Iterable[T], size_of: Callable[[T], int], count_max: int = GROUP_FILES
) -> Iterator[list[T]]:
    """Divide small files, in their order, into groups that are worth reading together."""
    group: list[T] = []
    size = 0
    for item in items:
        group.append(item)
        if (size := size + size_of(item)) >= GROUP_BYTES or len(group) == count_max:
            yield group
            group, size = [], 0
    if group:
        yield group


def blob_sizes(nodes: Iterable[Node]) -> dict[Digest, int]:
    """Return the blobs that hold the content of these files, with their sizes."""
    return {each.digest: each.size for node in nodes for each in pieces_of(node) if each.digest}


class ContentReader:
    """Reads this host's copy if there is one. Its methods raise the errors of ``Fetcher.fetch``."""

    def __init__(self, cas: CAS, fetcher: Fetcher) -> None:
        self.cas = cas
        self.fetcher = fetcher
        self._threads = ShrinkingThreads(THREADS, "hostd-stream")
        self._failed: dict[Digest, tuple[float, HolderAwayError]] = {}

    async def size_of(self, blob: Digest) -> int:
        """Return the size of a blob that no index describes."""
        with suppress(BlobMissingError):
            return self.cas.size(blob)
        return (await self.fetcher.chunk_list(blob)).size

    async def file(
        self, node: Node, start: int = 0, end: int | None = None
    ) -> AsyncGenerator[bytes]:
        """Yield a regular file, or its bytes from ``start`` up to ``end``."""
        at, end = 0, node.size if end is None else end
        for piece in pieces_of(node):
            first, last = max(start - at, 0), min(end - at, piece.size)
            at += piece.size
            if first >= last:
                continue
            if piece.digest is None:
                yield piece.data[first:last]
                continue
            async with aclosing(self._range(piece.digest, piece.size, first, last)) as parts:
                async for part in parts:
                    yield part

    async def small_blobs(
        self, sizes: Mapping[Digest, int], *, may_lack: bool = False
    ) -> dict[Digest, bytes]:
        """Return whole blobs. With ``may_lack``, leave out those that no batch has brought."""
        found = await self._in_thread(partial(self._read_here, sizes))
        absent = [blob for blob in sizes if blob not in found]
        if not may_lack:
            self._raise_recent_failure(absent)
        until_s = time.monotonic() + self.fetcher.timeout_s
        away: set[str] = set()
        batches = list(groups(absent, sizes.__getitem__, BATCH_BLOBS_MAX))
        answers = in_order(
            lambda n: self._batch(batches[n], away), range(len(batches)), BATCHES_AT_ONCE
        )
        async with aclosing(answers):
            async for answer in answers:
                found |= answer
        for blob in absent:
            if blob not in found and not may_lack:
                found[blob] = await self._single(blob, sizes[blob], away, until_s)
        return found

    async def _single(self, blob: Digest, size: int, away: set[str], until_s: float) -> bytes:
        """Read a blob that no batch has brought. The wait for sources that failed there counts."""
        limit_s = max(until_s - time.monotonic(), LAST_TRY_S) if away else None
        try:
            async with asyncio.timeout(limit_s):
                return b"".join([part async for part in self._range(blob, size, 0, size)])
        except TimeoutError:
            if not away:
                raise
            error = HolderAwayError.of(f"blob {blob}", away)
            self._note_failure(blob, error)
            raise error from None

    def _note_failure(self, blob: Digest, error: HolderAwayError) -> None:
        now_s = time.monotonic()
        self._failed = {name: each for name, each in self._failed.items() if each[0] > now_s}
        self._failed[blob] = now_s + FAILED_S, error

    def _raise_recent_failure(self, blobs: Iterable[Digest]) -> None:
        for blob in self._failed.keys() & blobs:
            until_s, error = self._failed[blob]
            if time.monotonic() < until_s:
                raise error

    async def check(self, sizes: Mapping[Digest, int]) -> None:
        """Raise unless each blob is here or another holder serves it."""
        absent = await self._in_thread(lambda: [e for e in sizes if not self.cas.has(e)])
        for group in groups((e for e in absent if sizes[e] <= SMALL_BYTES), sizes.__getitem__):
            await self.small_blobs({blob: sizes[blob] for blob in group})
        for blob in (each for each in absent if sizes[each] > SMALL_BYTES):
            async with aclosing(self._range(blob, sizes[blob], 0, 1)) as parts:
                await anext(parts)

    async def _range(self, blob: Digest, size: int, at: int, end: int) -> AsyncGenerator[bytes]:
        """Yield a part of a blob, and wait briefly for a holder that is away."""
        if size < BIG_BLOB_MIN and self.cas.has(blob):
            with suppress(BlobError):  # The copy was damaged, or has just been dropped.
                yield await self._in_thread(partial(self._read_range_here, blob, at, end))
                return
        self._raise_recent_failure([blob])
        progress_s = time.monotonic()
        while True:
            try:
                async with aclosing(self.fetcher.stream(blob, size, at, end)) as parts:
                    async for part in parts:
                        yield part[: end - at]
                        at += len(part)
                        progress_s = time.monotonic()
                        if at >= end:
                            break
                return
            except HolderAwayError as error:
                if time.monotonic() - progress_s > self.fetcher.timeout_s:
                    self._note_failure(blob, error)
                    raise
            await asyncio.sleep(ASK_AGAIN_S)

    def _read_range_here(self, blob: Digest, start: int, end: int) -> bytes:
        return self.cas.read(blob)[start:end]

    def _read_here(self, blobs: Iterable[Digest]) -> dict[Digest, bytes]:
        found = {}
        for blob in blobs:
            with suppress(BlobError):
                found[blob] = self.cas.read(blob)
        return found

    async def _batch(self, blobs: Sequence[Digest], away: set[str]) -> dict[Digest, bytes]:
        """Return the blobs that came, and add the sources that have failed to ``away``."""
        found: dict[Digest, bytes] = {}
        sources = self.fetcher.source_list
        for source in sources.ordered():
            if not (wanted := [blob for blob in blobs if blob not in found]):
                break
            delivered: dict[Digest, bytes] = {}
            try:
                async with sources.request(source, sources.timeout_s):
                    await source.fetch_batch(wanted, delivered.__setitem__)
            except (BlobError, OSError) as error:
                sources.blame(source, error)
                away.add(source.name)
            found |= await self._in_thread(partial(_whole, delivered))
            await sources.reject_all(source, delivered.keys() - found.keys())
        return found

    async def _in_thread[T](self, call: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, call)


def _whole(blobs: Mapping[Digest, bytes]) -> dict[Digest, bytes]:
    return {name: data for name, data in blobs.items() if blake3(data).hexdigest() == hex_of(name)}
