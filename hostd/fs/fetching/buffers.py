"""Sinks that hold a small blob or one chunk in memory until it has been checked."""

from __future__ import annotations

from blake3 import blake3

from hostd.errors import BlobCorruptError
from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.fs.fetching.progress import current_watch
from hostd.fs.sources import Bytes
from hostd.ids import Digest, hex_of


class Buffer:
    """Collects up to ``size_max`` bytes, and reports them as progress of the current request."""

    def __init__(self, d: Digest, size_max: int, expected: bytes | None = None) -> None:
        """``expected`` is the hash of the bytes, if it is known."""
        self.pieces: list[bytes] = []
        self.size = 0
        self._name = d
        self._size_max = size_max
        self._expected = expected
        self._hasher = blake3()
        self._watch = current_watch()

    def write(self, data: Bytes) -> None:
        """Take the next bytes; BlobCorruptError if they are too many."""
        self.size += len(data)
        if self.size > self._size_max:
            raise self._corrupt()
        self.pieces.append(bytes(data))
        if self._expected is not None:
            self._hasher.update(self.pieces[-1])
        self._watch.note()

    def checked(self) -> list[bytes]:
        """Return the bytes in pieces; BlobCorruptError if they are not the expected ones."""
        if self._expected is not None and self._hasher.digest() != self._expected:
            raise self._corrupt()
        return self.pieces

    def _corrupt(self) -> BlobCorruptError:
        text = f"the {self.size} bytes that arrived do not belong to blob {self._name}"
        return BlobCorruptError(text, digest=self._name)


class BlobIsBig(Exception):
    """A blob that was asked for in one request must be fetched in chunks."""

    def __init__(self, size: int | None) -> None:
        self.size = size


class SmallBlobBuffer(Buffer):
    """Collects a blob of unknown size, and raises BlobIsBig as soon as it turns out to be big."""

    def __init__(self, d: Digest) -> None:
        super().__init__(d, BIG_BLOB_MIN, bytes.fromhex(hex_of(d)))

    def expect(self, size: int) -> None:
        """Learn the blob's size from a source that knows it; see ``announce_size``."""
        if size >= BIG_BLOB_MIN:
            raise BlobIsBig(size)

    def write(self, data: Bytes) -> None:
        """Take the next bytes."""
        if self.size + len(data) >= BIG_BLOB_MIN:
            raise BlobIsBig(None)
        super().write(data)
