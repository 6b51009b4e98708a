"""Big blobs in pieces, so that they can be read, checked and fetched before they are complete.

    cas/chunks/<64 hex>    a blob's size and the BLAKE3 of each 4 MiB chunk, and a checksum
    cas/partial/<64 hex>   what is here of the blob so far: a file of its full size, with holes

A chunk is hashed while it is written to the partial file, and again when a later process finds it
there: no list of what is present can be wrong after a crash, because none is kept. A complete file
is hashed as a whole before it gets its name in ``objects``. Chunks of zeros are never fetched.

Methods are synchronous and touch files; those of ``PartialBlob`` belong into threads.
"""

from __future__ import annotations

import errno
import functools
import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from struct import Struct
from typing import Final

from blake3 import blake3

from hostd.errors import BlobCorruptError, BlobMissingError
from hostd.fs.cas import CAS, hash_fd
from hostd.fs.durable import storage_errors
from hostd.fs.sources import Bytes
from hostd.fs.stamps import stamp_of
from hostd.fs.writer import BLOB_MODE
from hostd.ids import Digest, digest, hex_of

CHUNK_BYTES: Final = 4 << 20
BIG_BLOB_MIN: Final = 16 << 20
"""From this size on a blob has chunks."""
HASH_BYTES: Final = 32
_SIZE = Struct("<Q")


@dataclass(frozen=True, slots=True)
class ChunkList:
    """The size of a blob, and the hashes of its chunks, 32 bytes each."""

    size: int
    hashes: bytes

    def __post_init__(self) -> None:
        count = -(-self.size // CHUNK_BYTES)
        if len(self.hashes) != count * HASH_BYTES:
            text = f"{len(self.hashes)} bytes of chunk hashes for a blob of {self.size} bytes"
            raise BlobCorruptError(text)

    def __len__(self) -> int:
        return len(self.hashes) // HASH_BYTES

    def hash(self, number: int) -> bytes:
        """The hash of a chunk."""
        return self.hashes[number * HASH_BYTES : (number + 1) * HASH_BYTES]

    def length(self, number: int) -> int:
        """Bytes in a chunk; only the last one is shorter than CHUNK_BYTES."""
        return min(CHUNK_BYTES, self.size - number * CHUNK_BYTES)


class ChunkStore:
    """The chunk lists of a CAS."""

    def __init__(self, cas: CAS) -> None:
        self._cas = cas
        self.ask_holder: Callable[[Digest], ChunkList] | None = None
        """Blocks until it has the list of a blob that is not on this host."""
        self._lists = cas.root / "chunks"
        self._partial = cas.root / "partial"
        for directory in (self._lists, self._partial):
            directory.mkdir(mode=0o700, exist_ok=True)

    def find(self, name: Digest) -> ChunkList | None:
        """The chunk list of a blob; None when there is none, or it is damaged."""
        try:
            data = (self._lists / hex_of(name)).read_bytes()
        except FileNotFoundError:
            return None
        checksum, body = data[:HASH_BYTES], data[HASH_BYTES:]
        if len(body) < _SIZE.size or blake3(body).digest() != checksum:
            return None
        (size,) = _SIZE.unpack_from(body)
        return ChunkList(size, body[_SIZE.size :])

    def keep(self, name: Digest, chunks: ChunkList) -> None:
        """Note the chunk list of a blob. It can be had again, so it is not synced."""
        body = _SIZE.pack(chunks.size) + chunks.hashes
        temporary = Path(self._cas.scratch_name())
        with storage_errors():
            temporary.write_bytes(blake3(body).digest() + body)
            temporary.replace(self._lists / hex_of(name))

    def of(self, name: Digest) -> ChunkList:
        """The chunk list of a blob; made from the blob when there is none yet.

        Raises:
            BlobMissingError, BlobCorruptError: of the blob.
        """
        found = self.find(name)
        if found is None and self.ask_holder is not None and not self._cas.has(name):
            return self.ask_holder(name)
        if found is None:
            fd = self._cas.open(name)
            try:
                size = os.fstat(fd).st_size
                found = ChunkList(size, b"".join(_hashes(fd, size)))
            finally:
                os.close(fd)
            self.keep(name, found)
        return found

    def forget(self, name: Digest) -> None:
        """Remove the list and what there is of an incomplete blob."""
        for directory in (self._lists, self._partial):
            (directory / hex_of(name)).unlink(missing_ok=True)

    def partial_path(self, name: Digest) -> Path:
        """Where an incomplete blob lies, or would."""
        return self._partial / hex_of(name)

    def partials(self) -> Iterator[Digest]:
        """Every blob of which there is a part."""
        for entry in os.scandir(self._partial):
            yield digest(entry.name)

    def names(self) -> Iterator[str]:
        """The 64 digits of every blob with a chunk list."""
        return (entry.name for entry in os.scandir(self._lists))


def _hashes(fd: int, size: int) -> Iterator[bytes]:
    """Hash every chunk; holes are known to be zeros and are not read."""
    for start in range(0, size, CHUNK_BYTES):
        length = min(CHUNK_BYTES, size - start)
        if not _has_data(fd, start, length):
            yield hash_of_zeros(length)
        else:
            yield blake3(os.pread(fd, length, start), max_threads=blake3.AUTO).digest()


def _has_data(fd: int, start: int, length: int) -> bool:
    try:
        return os.lseek(fd, start, os.SEEK_DATA) < start + length
    except OSError as error:
        if error.errno == errno.ENXIO:
            return False
        raise


@functools.lru_cache(maxsize=64)
def hash_of_zeros(length: int) -> bytes:
    """The hash of so many zeros."""
    return blake3(bytes(length)).digest()


class PartialBlob:
    """A blob that arrives in chunks, in any order."""

    def __init__(self, cas: CAS, store: ChunkStore, name: Digest, chunks: ChunkList) -> None:
        self.name = name
        self.chunks = chunks
        self.present: set[int] = set()
        """Chunks that this process found whole."""
        self._cas = cas
        self._store = store
        self.path = store.partial_path(name)

    def has(self, offset: int, length: int) -> bool:
        """Whether all of a part is here and right."""
        first, last = offset // CHUNK_BYTES, (offset + max(length, 1) - 1) // CHUNK_BYTES
        return all(number in self.present for number in range(first, last + 1))

    def forget_lost(self) -> None:
        """Take nothing for present when the file is gone: as garbage, or to make room."""
        if self.present and not self.is_complete and not self.path.exists():
            self.present.clear()

    def _open(self) -> int:
        self.forget_lost()
        with storage_errors():
            fd = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, BLOB_MODE)
            if os.fstat(fd).st_size != self.chunks.size:
                os.ftruncate(fd, self.chunks.size)
            return fd

    def recover(self, number: int) -> bool:
        """Whether the chunk is there from before, or is all zeros."""
        length, expected = self.chunks.length(number), self.chunks.hash(number)
        fd = self._open()
        try:
            if _has_data(fd, number * CHUNK_BYTES, length):
                data = os.pread(fd, length, number * CHUNK_BYTES)
                is_whole = blake3(data).digest() == expected
            else:
                is_whole = expected == hash_of_zeros(length)
        finally:
            os.close(fd)
        if is_whole:
            self.present.add(number)
        return is_whole

    def writer(self, number: int) -> ChunkWriter:
        """Take a chunk piece by piece. The caller has made room for it."""
        return ChunkWriter(self, self._open(), number)

    @property
    def is_complete(self) -> bool:
        """Whether every chunk is here."""
        return len(self.present) == len(self.chunks)

    def finish(self) -> None:
        """Give the complete file its place among the blobs, after a look at all of it.

        Raises:
            BlobCorruptError: its chunks are right, and the blob is not: the list was wrong.
        """
        fd = self._open()
        try:
            with storage_errors():
                os.fdatasync(fd)
            if digest(hash_fd(fd, os.fstat(fd))) != self.name:
                self._store.forget(self.name)
                raise BlobCorruptError(
                    f"the chunks of blob {self.name} do not make it", digest=self.name
                )
            self._cas.note_fetched([self.name])
            with suppress(FileNotFoundError):
                status = self._cas.adopt(self.name, str(self.path))
                self._cas.record([(bytes.fromhex(hex_of(self.name)), stamp_of(status))])
        finally:
            os.close(fd)


class ChunkWriter:
    """A chunk in the making. It counts when ``commit`` has found it right; until then nobody reads
    that part of the file, and whoever finds it there later hashes it."""

    def __init__(self, partial: PartialBlob, descriptor: int, number: int) -> None:
        self._partial = partial
        self._descriptor = descriptor
        self._number = number
        self._position = number * CHUNK_BYTES
        self._room = partial.chunks.length(number)
        self._hasher = blake3(max_threads=1)

    def write(self, data: Bytes) -> None:
        """Add bytes.

        Raises:
            BlobCorruptError: they are more than the chunk has.
            StorageFullError: no space is left.
        """
        self._room -= len(data)
        if self._room < 0:
            raise self._corrupt()
        self._hasher.update(data)
        view = memoryview(data)
        with storage_errors():
            while view:
                written = os.pwrite(self._descriptor, view, self._position)
                view, self._position = view[written:], self._position + written

    def commit(self) -> None:
        """Make the chunk count.

        Raises:
            BlobCorruptError: it has other bytes.
            BlobMissingError: the file was deleted meanwhile.
        """
        if self._hasher.digest() != self._partial.chunks.hash(self._number):
            raise self._corrupt()
        if not os.fstat(self._descriptor).st_nlink:
            raise BlobMissingError(f"blob {self._partial.name} was deleted while it arrived")
        self._partial.present.add(self._number)

    def close(self) -> None:
        """Let go of the file."""
        os.close(self._descriptor)

    def _corrupt(self) -> BlobCorruptError:
        name = self._partial.name
        return BlobCorruptError(f"chunk {self._number} of blob {name} has other bytes", digest=name)
