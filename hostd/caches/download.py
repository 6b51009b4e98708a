"""One file on its way from the hub into the content store, which clients read while it arrives."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import re
import time
from collections.abc import AsyncGenerator, Iterator, Mapping
from functools import partial
from typing import Final

import aiohttp

from hostd.caches.hub import Answer, Hub, HubFile, unreachable, whole_answer
from hostd.errors import BlobCorruptError, ConnectionError, Error, TimeoutError
from hostd.fs import CAS
from hostd.fs.writer import BlobWriter
from hostd.ids import Digest
from hostd.runtime.finishing import finish_in_thread

PIECE_BYTES: Final = 2 << 20
"""What a thread writes or reads at once."""
FLUSH_S: Final = 1.0
"""On a slow link smaller pieces are passed on, so that no client's read times out."""
TRIES_MAX, PAUSE_S = 4, 0.5
"""Of requests in a row that bring no new byte. The pause doubles after each."""
RATE_LIMIT_S_MAX: Final = 330
"""The hub counts requests in windows of five minutes."""
ABANDONED_S: Final = 30.0
"""A download ends when nobody has waited for it so long; a client that resumes is back sooner."""


class Checksum:
    """Checks content against its ETag: SHA-256 for a large file, and SHA-1 for a file in Git."""

    def __init__(self, file: HubFile) -> None:
        self._etag = file.etag
        self._hashes = []
        if re.fullmatch(r"[0-9a-f]{64}", file.etag):
            self._hashes = [hashlib.sha256()]
        elif re.fullmatch(r"[0-9a-f]{40}", file.etag):
            # Git puts a header before the content, and some mirrors do not.
            headers = (b"blob %d\0" % file.size_bytes, b"")
            self._hashes = [hashlib.sha1(each, usedforsecurity=False) for each in headers]

    @property
    def is_known(self) -> bool:
        """Whether the ETag is a checksum at all; that of a site's mirror need not be one."""
        return bool(self._hashes)

    def update(self, piece: bytes | bytearray) -> None:
        """Add the next bytes."""
        for each in self._hashes:
            each.update(piece)

    def matches(self) -> bool:
        """Return whether the bytes so far are the content that the ETag names."""
        return any(each.hexdigest() == self._etag for each in self._hashes)


class _ReadableWriter(BlobWriter):
    """A blob in the making that others read meanwhile."""

    def open_for_reading(self) -> int:
        return os.dup(self._fd)


class Download:
    """One download. ``run`` does it, and any number of tasks may ``follow`` it."""

    def __init__(self, file: HubFile, cas: CAS, token: str) -> None:
        """Begin an empty blob. Raises StorageFullError if the whole file would not fit."""
        cas.check_room(file.size_bytes)
        self.file = file
        self.has_ended = asyncio.Event()
        """It has failed, or the file is in the cache."""
        self.error: Error | None = None
        self.token = token
        """The ``Authorization`` of the client that has started it."""
        self.refusal: Answer | None = None
        """The hub's answer to the last request, unless that brought content."""
        home = cas.disks.home  # Containers get hard links of models, on the data disk.
        place = home if cas.room(home) >= file.size_bytes else cas.directory_for(file.size_bytes)
        self._writer = _ReadableWriter(
            cas, expected=None, size_max=file.size_bytes, sync=True, within=place
        )
        self._checksum = Checksum(file)
        self._arrived_bytes = 0
        self._is_checked = False
        self._changed = asyncio.Event()
        self._waiters = 0
        self._left_at_s = time.monotonic()

    @contextlib.contextmanager
    def wanted(self) -> Iterator[None]:
        """Keep the download going while the block runs."""
        self._waiters += 1
        try:
            yield
        finally:
            self._waiters -= 1
            self._left_at_s = time.monotonic()

    def open(self) -> int:
        """Return a descriptor for ``follow``, which the caller closes. ``run`` must not be over."""
        return self._writer.open_for_reading()

    @property
    def is_open(self) -> bool:
        """Whether a new reader can still ``open`` it."""
        return not self._is_checked and self.error is None

    async def follow(self, descriptor: int, offset: int) -> AsyncGenerator[bytes]:
        """Yield the file from an offset on. The last byte comes only when all are found right.

        Raises:
            Error: the download has failed.
        """
        size = self.file.size_bytes
        with self.wanted():
            while offset < size or not self._is_checked:
                if self.error is not None and not self._is_checked:
                    raise self.error
                end = size if self._is_checked else min(self._arrived_bytes, size - 1)
                if offset >= end:
                    await self._changed.wait()
                    continue
                length = min(end - offset, PIECE_BYTES)
                piece = await finish_in_thread(partial(os.pread, descriptor, length, offset))
                offset += len(piece)
                yield piece

    async def run(self, hub: Hub, credentials: Mapping[str, str]) -> Digest | None:
        """Return the stored file's digest, or None after a failure that ``error`` describes."""
        try:
            await self._receive_all(hub, credentials)
            if self._checksum.is_known and not self._checksum.matches():
                raise BlobCorruptError(f"{self.file.name} has arrived damaged from {hub.url}")
            self._is_checked = True
            self._notify()
            return await finish_in_thread(self._writer.commit)
        except Error as error:
            self.error = error
        except OSError as error:
            self.error = ConnectionError(f"{self.file.name} cannot be stored: {error}")
        finally:
            if not self._is_checked and self.error is None:
                self.error = ConnectionError(f"the download of {self.file.name} was ended")
            self._writer.abort()
            self._notify()
        return None

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def _receive_all(self, hub: Hub, credentials: Mapping[str, str]) -> None:
        failures = 0
        while (before := self._arrived_bytes) < self.file.size_bytes:
            try:
                await self._receive(hub, credentials)
            except ConnectionError:
                failures = 0 if self._arrived_bytes > before else failures + 1
                wait_s = self.refusal.wait_s if self.refusal is not None else 0
                if failures >= TRIES_MAX or wait_s > RATE_LIMIT_S_MAX or self._is_for_client():
                    raise
                await asyncio.sleep(wait_s + PAUSE_S * 2**failures / 2)

    def _is_for_client(self) -> bool:
        """Return whether the client should deal with a refusal, since no progress is at stake."""
        refusal = self.refusal
        if refusal is None or self._arrived_bytes:
            return False
        return refusal.status == 429 or "x-error-code" in refusal.headers

    async def _receive(self, hub: Hub, credentials: Mapping[str, str]) -> None:
        """Go on behind what has arrived. Raises ConnectionError unless the file is whole then."""
        name, self.refusal = self.file.name, None
        async with await hub.content(self.file, credentials, self._arrived_bytes) as response:
            if response.status not in (200, 206):
                self.refusal = await whole_answer(response) if response.status >= 400 else None
                raise ConnectionError(f"the hub answers with status {response.status} for {name}")
            repeated = self._arrived_bytes if response.status == 200 else 0
            pieces, flush_at_s = bytearray(), time.monotonic() + FLUSH_S
            try:
                async for piece in response.content.iter_any():
                    pieces += piece[repeated:] if repeated else piece
                    repeated = max(repeated - len(piece), 0)
                    if len(pieces) >= PIECE_BYTES or time.monotonic() > flush_at_s:
                        await self._store(pieces)
                        pieces, flush_at_s = bytearray(), time.monotonic() + FLUSH_S
            except Error:
                raise
            except (aiohttp.ClientError, OSError) as error:
                await self._store(pieces)
                raise unreachable(response.url, error) from error
            await self._store(pieces)
        if self._arrived_bytes < self.file.size_bytes:
            raise ConnectionError(f"the hub has sent only a part of {name}")

    async def _store(self, piece: bytearray) -> None:
        if not self._waiters and time.monotonic() > self._left_at_s + ABANDONED_S:
            raise TimeoutError(f"nobody waits for {self.file.name} any more")

        def store() -> None:
            self._writer.write(piece)
            self._checksum.update(piece)

        await finish_in_thread(store)
        self._arrived_bytes += len(piece)
        self._notify()
