"""Reads a request that uploads many small files: of each a line of JSON, and then its bytes."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterable, Iterable, Sequence
from functools import partial

import msgspec
from blake3 import blake3

from hostd.errors import BlobCorruptError, InvalidError
from hostd.fs import CAS
from hostd.fs.behind import BLOB_BYTES_MAX, WriteBehind
from hostd.runtime.finishing import finish_in_thread
from hostd.store import Upload

FILES_MAX = 10_000
LINE_BYTES_MAX = 1_000


class _Line(msgspec.Struct):
    digest: str
    size_bytes: int


_decode = msgspec.json.Decoder(_Line).decode


class UploadGroups:
    """Stores groups. While requests overlap, they take turns with the same writers."""

    def __init__(self, cas: CAS) -> None:
        self._cas = cas
        self._idle: list[WriteBehind] = []
        self._requests = 0
        self._feeding = asyncio.Lock()
        """Threads that hash many small files at once spend their time passing the GIL."""

    async def store(
        self, body: AsyncIterable[Sequence[bytes]], *, by_blake3: bool = False
    ) -> tuple[Upload, ...]:
        """Put the files of one request on the disk. After an error, they are left as garbage."""
        blobs = self._idle.pop() if self._idle else WriteBehind(self._cas)
        unwanted = [blobs]
        self._requests += 1
        try:
            group = UploadGroup(self._cas, blobs, by_blake3=by_blake3)
            async for pieces in body:
                async with self._feeding:
                    await finish_in_thread(partial(group.feed, pieces))
            uploads = await finish_in_thread(group.commit)
            self._idle.append(unwanted.pop())
            return uploads
        finally:
            self._requests -= 1
            if not self._requests:
                unwanted, self._idle = unwanted + self._idle, []
            if unwanted:
                await finish_in_thread(partial(_close_all, unwanted))


def _close_all(writers: list[WriteBehind]) -> None:
    for each in writers:
        each.close()


class UploadGroup:
    """Stores the files of one request as its body arrives. Its methods block."""

    def __init__(self, cas: CAS, blobs: WriteBehind, *, by_blake3: bool = False) -> None:
        self._by_blake3 = by_blake3
        self._cas = cas
        self._blobs = blobs
        self._rest: list[bytes] = []
        self._lacking_bytes = 0
        """The file that begins in ``_rest`` needs so many more."""
        self._uploads: list[Upload] = []

    def feed(self, pieces: Iterable[bytes]) -> None:
        """Take the next pieces of the body.

        Raises:
            InvalidError: the body is malformed, or has too many or too large files.
            BlobCorruptError: a file does not hash to its name.
        """
        for piece in pieces:
            self._rest.append(piece)
            self._lacking_bytes -= len(piece)
            if self._lacking_bytes <= 0:
                self._take(b"".join(self._rest))

    def _take(self, data: bytes) -> None:
        """Store the whole files with which some bytes begin, and keep the rest."""
        view, at, self._lacking_bytes = memoryview(data), 0, 0
        while (end := data.find(b"\n", at, at + LINE_BYTES_MAX)) >= 0:
            line = self._line(view[at:end])
            if (after := end + 1 + line.size_bytes) > len(data):
                self._lacking_bytes = after - len(data)
                break
            self._add(line.digest, view[end + 1 : after])
            at = after
        else:
            if len(data) - at >= LINE_BYTES_MAX:
                raise self._malformed("a line of JSON does not end")
        self._rest = [data[at:]]

    def commit(self) -> tuple[Upload, ...]:
        """Put all files on the disk, and return their records."""
        if any(self._rest):
            raise self._malformed("the body ends in the middle")
        self._blobs.finish()
        if self._uploads:
            self._cas.sync_for(self._cas.disks.holders(each.digest for each in self._uploads))
        return tuple(self._uploads)

    def _line(self, text: memoryview) -> _Line:
        try:
            line = _decode(text)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise self._malformed(str(error)) from None
        if not 0 <= line.size_bytes <= BLOB_BYTES_MAX:
            raise self._malformed(f"its size is not between 0 and {BLOB_BYTES_MAX:,} bytes")
        if len(self._uploads) == FILES_MAX:
            raise self._malformed(f"one request takes {FILES_MAX:,} files at most")
        return line

    def _add(self, name: str, content: memoryview) -> None:
        hasher = blake3(content) if self._by_blake3 else hashlib.sha256(content)
        if f"{hasher.name}:{hasher.hexdigest()}" != name:
            text = f"upload {name[:80]!r} is {len(content)} bytes that hash to something else"
            raise BlobCorruptError(text, digest=name[:80])
        self._uploads.append(Upload(name, self._blobs.put(content), len(content)))

    def _malformed(self, why: str) -> InvalidError:
        return InvalidError(
            f"file {len(self._uploads) + 1} of the upload cannot be read: {why}",
            hint='each file is a line {"digest": "sha256:…", "size_bytes": N} and then N bytes',
        )
