"""Reads a request that uploads many small files: of each a line of JSON, and then its bytes.

The daemon only finds where the files begin and end. The pool hashes and writes them, unless the
request is too small to be worth a process.
"""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, AsyncIterable, Sequence
from functools import partial

import msgspec

from hostd.control.objects.unfinished_uploads import wrong_hash
from hostd.errors import InvalidError
from hostd.fs import CAS
from hostd.fs.behind import BLOB_BYTES_MAX
from hostd.fs.durable import storage_errors
from hostd.fs.stamps import STAMP
from hostd.fs.uploaded_files import Checked, Claim, check_and_store
from hostd.ids import Digest, digest
from hostd.linux import libc
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane
from hostd.runtime.finishing import finish_in_thread
from hostd.store import Upload

FILES_MAX = 10_000
LINE_BYTES_MAX = 1_000
POOLED_BYTES_MIN, POOLED_FILES_MIN = 8 << 20, 1_000
"""Storing less than both takes about as long as starting a process."""


class _Line(msgspec.Struct):
    digest: str
    size_bytes: int


_decode = msgspec.json.Decoder(_Line).decode


class UploadGroup:
    """Stores the files of one request as its body arrives. After an error, they are garbage."""

    def __init__(self, cas: CAS, owner: str, size_bytes: int, *, by_blake3: bool = False) -> None:
        """``size_bytes`` is the length of the body, or 0 if the client has not stated it."""
        self._cas = cas
        self._lane = Lane("storing uploads", owner)
        self._by_blake3 = by_blake3
        self._expected_bytes = size_bytes
        self._files = self._received_bytes = 0
        self._rest: list[bytes] = []
        self._lacking_bytes = 0
        """The file that begins in ``_rest`` needs so many more."""

    async def store(self, body: AsyncIterable[Sequence[bytes]]) -> AsyncGenerator[list[Upload]]:
        """Yield the records of the files as they are written. They are durable after ``sync``.

        Raises:
            InvalidError: the body is malformed, or has too many or too large files.
            BlobCorruptError: a file does not hash to its name.
        """
        memory_fd = libc.memfd_create("hostd-upload")
        try:
            async for pieces in body:
                self._rest += pieces
                self._lacking_bytes -= sum(map(len, pieces))
                if self._lacking_bytes <= 0:
                    yield await finish_in_thread(partial(self._take, memory_fd))
        finally:
            os.close(memory_fd)
        if any(self._rest):
            raise self._malformed("the body ends in the middle")

    async def sync(self, uploads: Sequence[Upload]) -> None:
        """Make the files durable on this host."""
        cas, blobs = self._cas, (each.digest for each in uploads)
        await finish_in_thread(lambda: cas.sync_for(cas.disks.holders(blobs)))

    def _take(self, memory_fd: int) -> list[Upload]:
        """Store the whole files with which the bytes so far begin, and keep the rest."""
        data = b"".join(self._rest)
        claims = self._claims(data)
        end = claims[-1][2] if claims else 0
        self._rest = [data[end:]]
        self._received_bytes += end
        if not claims:
            return []
        written, view = 0, memoryview(data)
        while written < end:
            written += os.pwrite(memory_fd, view[written:end], written)
        with storage_errors():
            checked = self._check_and_store(claims, memory_fd)
        if len(checked.hashes) < len(claims):
            name, begin, end = claims[len(checked.hashes)]
            raise wrong_hash(name[:80], end - begin)
        uploads, new = [], {text for text, _, _ in checked.new}
        reused: set[Digest] = set()
        for text, (name, begin, end) in zip(checked.hashes, claims, strict=True):
            blob = digest(text)
            if text not in new and blob not in reused:
                reused.add(blob)
                self._cas.put_bytes(data[begin:end])  # This replaces a file that is torn or rotten.
            uploads.append(Upload(name, blob, end - begin))
        return uploads

    def _claims(self, data: bytes) -> list[Claim]:
        claims: list[Claim] = []
        at = self._lacking_bytes = 0
        while (end := data.find(b"\n", at, at + LINE_BYTES_MAX)) >= 0:
            line = self._line(data[at:end])
            if (after := end + 1 + line.size_bytes) > len(data):
                self._lacking_bytes = after - len(data)
                return claims
            claims.append((line.digest, end + 1, after))
            self._files += 1
            at = after
        if len(data) - at >= LINE_BYTES_MAX:
            raise self._malformed("a line of JSON does not end")
        return claims

    def _check_and_store(self, claims: list[Claim], memory_fd: int) -> Checked:
        cas = self._cas
        cas.check_room(size := sum(end - begin for _, begin, end in claims))
        directory = cas.directory_for(size)
        others = (e for e in cas.disks.writable() if e != directory and not cas.disks.is_unwell(e))
        stores = [str(each.objects) for each in (directory, *others)]
        scratch = directory.scratch.name()
        task = partial(check_and_store, claims, self._by_blake3, stores, scratch)
        is_large = max(self._expected_bytes, self._received_bytes) >= POOLED_BYTES_MIN
        try:
            if is_large or self._files >= POOLED_FILES_MIN:
                checked = POOL.submit(task, self._lane, descriptors=[memory_fd]).result()
            else:
                checked = task(memory_fd)
        except BaseException:
            directory.unlink(scratch)
            raise
        directory.writes += 1
        keys = (bytes.fromhex(text) for text, _, _ in checked.new)
        stamps = (STAMP.pack(*each) for each in checked.written)
        cas.record(zip(keys, stamps, strict=True), persist=False)
        cas.count_written(len(checked.new), sum(size for _, size, _, _ in checked.written))
        return checked

    def _line(self, text: bytes) -> _Line:
        try:
            line = _decode(text)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise self._malformed(str(error)) from None
        if not 0 <= line.size_bytes <= BLOB_BYTES_MAX:
            raise self._malformed(f"its size is not between 0 and {BLOB_BYTES_MAX:,} bytes")
        if self._files == FILES_MAX:
            raise self._malformed(f"one request takes {FILES_MAX:,} files at most")
        return line

    def _malformed(self, why: str) -> InvalidError:
        return InvalidError(
            f"file {self._files + 1} of the upload cannot be read: {why}",
            hint='each file is a line {"digest": "sha256:…", "size_bytes": N} and then N bytes',
        )
