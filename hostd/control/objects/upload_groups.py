"""Reads a request that uploads many small files: of each a line of JSON, and then its bytes."""

from __future__ import annotations

import hashlib

import msgspec

from hostd.errors import BlobCorruptError, InvalidError
from hostd.fs.batch import SMALL_MAX, Batch
from hostd.store import Upload

FILES_MAX = 10_000
LINE_BYTES_MAX = 1_000


class _Line(msgspec.Struct):
    digest: str
    size_bytes: int


_decode = msgspec.json.Decoder(_Line).decode


class UploadGroup:
    """Adds the files of one request to a batch as its body arrives. Its methods block."""

    def __init__(self, batch: Batch) -> None:
        self._batch = batch
        self._rest = b""
        self._uploads: list[Upload] = []

    def feed(self, piece: bytes) -> None:
        """Take the next piece of the body.

        Raises:
            InvalidError: the body is malformed, or has too many or too large files.
            BlobCorruptError: a file does not hash to its name.
        """
        data, at = self._rest + piece, 0
        view = memoryview(data)
        while (end := data.find(b"\n", at, at + LINE_BYTES_MAX)) >= 0:
            line = self._line(view[at:end])
            if (after := end + 1 + line.size_bytes) > len(data):
                break
            self._add(line.digest, view[end + 1 : after])
            at = after
        else:
            if len(data) - at >= LINE_BYTES_MAX:
                raise self._malformed("a line of JSON does not end")
        self._rest = data[at:]

    def commit(self) -> tuple[Upload, ...]:
        """Put all files on the disk, and return their records."""
        if self._rest:
            raise self._malformed("the body ends in the middle")
        self._batch.commit()
        return tuple(self._uploads)

    def _line(self, text: memoryview) -> _Line:
        try:
            line = _decode(text)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise self._malformed(str(error)) from None
        if not 0 <= line.size_bytes <= SMALL_MAX:
            raise self._malformed(f"its size is not between 0 and {SMALL_MAX:,} bytes")
        if len(self._uploads) == FILES_MAX:
            raise self._malformed(f"one request takes {FILES_MAX:,} files at most")
        return line

    def _add(self, name: str, content: memoryview) -> None:
        if f"sha256:{hashlib.sha256(content).hexdigest()}" != name:
            text = f"upload {name[:80]!r} is {len(content)} bytes that hash to something else"
            raise BlobCorruptError(text, digest=name[:80])
        self._uploads.append(Upload(name, self._batch.add_bytes(content), len(content)))

    def _malformed(self, why: str) -> InvalidError:
        return InvalidError(
            f"file {len(self._uploads) + 1} of the upload cannot be read: {why}",
            hint='each file is a line {"digest": "sha256:…", "size_bytes": N} and then N bytes',
        )
