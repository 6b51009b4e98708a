"""Receives single files, and keeps large ones that broke off for their clients to go on with."""

from __future__ import annotations

import asyncio
import hashlib
import threading
from collections.abc import AsyncIterable
from functools import partial
from typing import NamedTuple

from hostd.errors import BlobCorruptError, ConflictError, ConnectionError, Error, InvalidError
from hostd.fs import CAS, BlobWriter
from hostd.fs.fetching.threads import run_to_end
from hostd.idle.threads import ShrinkingThreads
from hostd.ids import Digest, HostId
from hostd.peer.storage.upload_streams import Stream, UploadStreams

KEPT_S = 3_600.0
KEPT_MAX = 64
"""Beyond this many, the upload that broke off first is dropped."""
KEPT_FROM_BYTES = 8 << 20
"""Less than this is quickly sent again."""
STREAMED_FROM_BYTES = 1 << 20
"""A smaller file is whole before another host could begin to follow it."""


def wrong_hash(name: str, size_bytes: int) -> BlobCorruptError:
    """Return the error for an upload whose bytes are not those that its client has announced."""
    error = BlobCorruptError(
        f"upload {name!r} is {size_bytes} bytes that hash to something else",
        hint="hash the file again, and do not change it while it is sent",
        digest=name,
    )
    # The request is at fault, not the host. The code stays, since clients catch it.
    error.http_status = InvalidError.http_status
    return error


class Received(NamedTuple):
    """A file that is whole and durable on this host."""

    blob: Digest
    size_bytes: int
    hosts: tuple[HostId, ...] = ()
    """The other hosts that have stored it while it arrived."""


class _Upload:
    """The part of one file that has arrived. Its methods block, so threads call them."""

    def __init__(self, cas: CAS, name: str) -> None:
        self._cas = cas
        self._expected = Digest(name) if name.startswith("blake3:") else None
        self.writer: BlobWriter | None = None
        self.stream: Stream | None = None
        self.may_stream = True
        self._lock = threading.Lock()
        """A request that was taken over may still be writing when the upload is dropped."""
        self.size = 0
        self.is_over = False
        self.sha256 = hashlib.sha256()
        self.writing = asyncio.Lock()
        self.sender: object = None
        """The latest request. An earlier one may linger on a link that is gone."""
        self.expiry: asyncio.TimerHandle | None = None

    def append(self, data: bytes) -> None:
        with self._lock:
            self._opened().write(data)
            self.sha256.update(data)
            self.size += len(data)

    def commit(self) -> Digest:
        with self._lock:
            try:
                blob = self._opened().commit()
            except BlobCorruptError:
                raise wrong_hash(str(self._expected), self.size) from None
            self.is_over = True
            return blob

    def abort(self) -> None:
        with self._lock:
            self.is_over = True
            if self.writer is not None:
                self.writer.abort()

    def _opened(self) -> BlobWriter:
        if self.is_over or (self.writer is not None and self.writer.size != self.size):
            raise ConflictError("an earlier request for this upload has ended it")
        if self.writer is None:
            self.writer = self._cas.writer(expected=self._expected)
        return self.writer


class UnfinishedUploads:
    """Receives single files. Nobody can go on with another person's upload, or spoil it."""

    def __init__(self, cas: CAS, streams: UploadStreams | None = None) -> None:
        self._cas = cas
        self._streams = streams
        self._threads = ShrinkingThreads(thread_name_prefix="hostd-upload")
        """Uploads to a disk that hangs must not use up the threads that the daemon shares."""
        self._uploads: dict[tuple[str, str], _Upload] = {}
        self._whole: dict[tuple[str, str], Received] = {}
        """Files that have arrived, and whose copying to other hosts may still be interrupted."""

    def size_of(self, owner: str, name: str) -> int:
        """Return how many bytes of a file have arrived."""
        if (whole := self._whole_of(owner, name)) is not None:
            return whole.size_bytes
        upload = self._uploads.get((owner, name))
        return 0 if upload is None else upload.size

    def forget_whole(self, owner: str, name: str) -> None:
        """Note that a file has its copies and its record, so that nobody will resume it."""
        self._whole.pop((owner, name), None)

    def _whole_of(self, owner: str, name: str) -> Received | None:
        whole = self._whole.get((owner, name))
        return whole if whole is not None and self._cas.is_verified(whole.blob) else None

    async def receive(
        self,
        owner: str,
        name: str,
        chunks: AsyncIterable[bytes],
        offset: int | None,
        body_bytes: int | None = None,
    ) -> Received:
        """Store a file, and pass it on to other hosts while it arrives.

        Args:
            name: its ``sha256:`` or ``blake3:`` digest.
            chunks: its content from ``offset`` on.
            offset: None if the client cannot resume, so that nothing is kept for it.
            body_bytes: the length of the chunks, if the client has stated it.

        Raises:
            BlobCorruptError: the content does not hash to its name.
            ConflictError: the bytes before the offset are not here, or a later request took over.
        """
        key, sender = (owner, name), object()
        if (
            offset
            and (whole := self._whole_of(owner, name)) is not None
            and offset <= whole.size_bytes
        ):
            async for _ in chunks:
                pass
            return whole
        if offset is None:
            upload = _Upload(self._cas, name)
        elif offset > self.size_of(owner, name):
            raise ConflictError(f"the first {offset:,} bytes of upload {name} are not here")
        else:
            upload = self._uploads.pop(key) if key in self._uploads else _Upload(self._cas, name)
            self._uploads[key] = upload
        upload.sender = sender
        if upload.expiry is not None:
            upload.expiry.cancel()
        is_over = True
        try:
            size_bytes = 0 if body_bytes is None else (offset or 0) + body_bytes
            whole = await self._fill(upload, sender, name, chunks, (offset or 0, size_bytes))
            if offset is not None:
                self._whole = dict([*self._whole.items(), (key, whole)][-KEPT_MAX:])
            if upload.stream is None:
                return whole
            return whole._replace(hosts=tuple(await upload.stream.wait_holders()))
        except BaseException as error:
            is_refused = isinstance(error, Error) and not isinstance(error, ConnectionError)
            is_over = is_refused or upload.size < KEPT_FROM_BYTES
            raise
        finally:
            if upload.sender is sender:
                upload.sender = None
                if is_over or upload not in self._uploads.values():
                    self._end(upload)
                    if not upload.is_over:
                        await run_to_end(self._threads, upload.abort)
                else:
                    self._keep(upload)

    async def _fill(
        self,
        upload: _Upload,
        sender: object,
        name: str,
        chunks: AsyncIterable[bytes],
        span: tuple[int, int],
    ) -> Received:
        """``span`` is the offset of the chunks, and the size of the file or 0 if it is unknown."""
        at, size_bytes = span

        def check_turn() -> None:
            if upload.sender is not sender:
                raise ConflictError(f"a later request has taken over upload {name}")

        async for chunk in chunks:
            async with upload.writing:
                check_turn()
                known = upload.size - at  # The earlier request may have got further.
                await run_to_end(self._threads, partial(upload.append, chunk[known:]))
                await self._pass_on(upload, name, size_bytes)
            at += len(chunk)
        async with upload.writing:
            check_turn()
            if name.startswith("sha256:") and f"sha256:{upload.sha256.hexdigest()}" != name:
                raise wrong_hash(name, at)
            self._forget(upload)
            if upload.stream is not None:  # The next holder syncs while this host does.
                upload.stream.note_written(upload.size, is_whole=True)
            return Received(await run_to_end(self._threads, upload.commit), upload.size)

    async def _pass_on(self, upload: _Upload, name: str, size_bytes: int) -> None:
        is_due = upload.size >= STREAMED_FROM_BYTES and upload.size != size_bytes
        if is_due and upload.may_stream and self._streams and upload.writer is not None:
            upload.may_stream = False
            upload.stream = await self._streams.begin(name, size_bytes, upload.writer)
        if upload.stream is not None:
            upload.stream.note_written(upload.size)

    def _keep(self, upload: _Upload) -> None:
        upload.expiry = asyncio.get_running_loop().call_later(KEPT_S, self._drop, upload)
        for each in [each for each in self._uploads.values() if each.sender is None][:-KEPT_MAX]:
            self._drop(each)

    def _forget(self, upload: _Upload) -> None:
        self._uploads = {key: each for key, each in self._uploads.items() if each is not upload}

    def _end(self, upload: _Upload) -> None:
        self._forget(upload)
        if upload.stream is not None:
            upload.stream.close()

    def _drop(self, upload: _Upload) -> None:
        self._end(upload)
        self._threads.submit(upload.abort)
