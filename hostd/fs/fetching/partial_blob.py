"""A big blob that arrives in chunks, in a file of its full size with holes.

A chunk is hashed while it is written, and again when a later process finds it in the file. No list
of present chunks can be wrong after a crash, because none is kept. A complete file is hashed as a
whole before it gets its name in ``objects``. Chunks of zeros are never fetched.

Methods run on the event loop, unless they say that they block.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator
from concurrent.futures import Executor
from typing import BinaryIO

from blake3 import blake3

from hostd.errors import BlobCorruptError
from hostd.fs.cas import CAS, hash_fd
from hostd.fs.chunks import CHUNK_BYTES, ChunkList, ChunkStore, hash_of_zeros
from hostd.fs.disks.directory import StoreDirectory
from hostd.fs.durable import storage_errors
from hostd.fs.fetching.threads import run_to_end
from hostd.fs.sources import Bytes
from hostd.fs.stamps import stamp_of
from hostd.fs.writer import BLOB_MODE
from hostd.ids import Digest, hex_of


class PartialBlob:
    """What this host has of a big blob."""

    def __init__(self, cas: CAS, store: ChunkStore, name: Digest, chunks: ChunkList) -> None:
        self.name = name
        self.chunks = chunks
        self.path = store.partial_path(name)
        self.directory = cas.disks.around(self.path)
        self.present: set[int] = set()
        """The chunks that this process found whole."""
        self.written: set[int] = set()
        """The chunks that take space in the file, with right bytes or not."""
        self.is_finishing = False
        self._is_being_created = False
        zeros = hash_of_zeros(CHUNK_BYTES)
        self._data_bytes = chunks.size - chunks.hashes.count(zeros) * CHUNK_BYTES
        self._cas = cas
        self._store = store
        with contextlib.suppress(FileNotFoundError), self.path.open("rb", buffering=0) as file:
            self.written.update(n for n in _chunks_with_data(file.fileno()) if n < len(chunks))

    def exists(self) -> bool:
        """Return whether hostd-fs would find this very file. If not, forget what it had."""
        if self._is_being_created:
            return False
        is_first = not self._cas.disks.added or self._store.partial_path(self.name) == self.path
        if self.is_finishing or (is_first and os.access(self.path, os.F_OK)):
            return True
        self.present.clear()
        self.written.clear()
        return False

    def holds(self, number: int) -> bool:
        """Return whether a chunk can be read."""
        return number in self.present and self.exists()

    def has(self, offset: int, length: int) -> bool:
        """Return whether all of a range was found right. Any thread may call this."""
        first, last = offset // CHUNK_BYTES, (offset + max(length, 1) - 1) // CHUNK_BYTES
        return all(number in self.present for number in range(first, last + 1))

    @property
    def is_complete(self) -> bool:
        """Whether every chunk is here."""
        return len(self.present) == len(self.chunks) and self.exists()

    @property
    def lacking_bytes(self) -> int:
        """The disk space that the rest of the blob needs."""
        return max(self._data_bytes - len(self.written) * CHUNK_BYTES, 0)

    def is_zeros(self, number: int) -> bool:
        """Return whether a chunk has only zeros."""
        return self.chunks.hash(number) == hash_of_zeros(self.chunks.length(number))

    async def create(self, directory: StoreDirectory, threads: Executor) -> BinaryIO:
        """Begin an empty file in a directory. One of the threads waits for the disk."""
        self.present.clear()
        self.written.clear()
        self.directory, self.path = directory, directory.partial / hex_of(self.name)
        with contextlib.ExitStack() as stack:

            def make() -> BinaryIO:
                with storage_errors():
                    self._store.remove_partial(self.name)
                    flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
                    descriptor = os.open(self.path, flags, BLOB_MODE | 0o200)
                    file = stack.enter_context(os.fdopen(descriptor, "r+b", buffering=0))
                    file.truncate(self.chunks.size)
                return file

            # Meanwhile no chunk may count, because the path may still lead to the old file.
            self._is_being_created = True
            try:
                file = await run_to_end(threads, make)
            finally:
                self._is_being_created = False
            stack.pop_all()
        return file

    def is_right(self, file: int, number: int) -> bool:
        """Hash a chunk in the file. Blocks."""
        data = os.pread(file, self.chunks.length(number), number * CHUNK_BYTES)
        return blake3(data).digest() == self.chunks.hash(number)

    def writer(self, file: int, number: int) -> ChunkWriter:
        """Return a sink for a chunk. Nobody reads that part of the file before ``accept``."""
        self.written.add(number)
        return ChunkWriter(self, file, number)

    def accept(self, file: int, number: int) -> None:
        """Count a chunk that is right in this file, unless the file was deleted meanwhile."""
        with contextlib.suppress(FileNotFoundError):
            if not self._is_being_created and os.path.samestat(os.fstat(file), os.stat(self.path)):
                self.present.add(number)

    def finish(self, file: int) -> None:
        """Give the complete file its place among the blobs. Blocks.

        Raises:
            BlobCorruptError: its chunks are right, and the blob is not: the list was wrong.
        """
        with storage_errors():
            os.fchmod(file, BLOB_MODE)
            os.fdatasync(file)
        if hash_fd(file, os.fstat(file)) != hex_of(self.name):
            self._store.forget(self.name)
            raise BlobCorruptError(
                f"the chunks of blob {self.name} do not make it", digest=self.name
            )
        self._cas.note_fetched([self.name])
        with contextlib.suppress(FileNotFoundError):
            status = self._cas.adopt(self.name, str(self.path))
            self._cas.record([(bytes.fromhex(hex_of(self.name)), stamp_of(status))])


class ChunkWriter:
    """Hashes a chunk and writes it to its place, in the thread that receives it."""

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

    def check(self) -> None:
        """Raise BlobCorruptError unless the bytes are those of the chunk."""
        if self._hasher.digest() != self._partial.chunks.hash(self._number):
            raise self._corrupt()

    def _corrupt(self) -> BlobCorruptError:
        name = self._partial.name
        return BlobCorruptError(f"chunk {self._number} of blob {name} has other bytes", digest=name)


def _chunks_with_data(file: int) -> Iterator[int]:
    number = 0
    try:
        while True:
            start = os.lseek(file, number * CHUNK_BYTES, os.SEEK_DATA)
            number = -(-os.lseek(file, start, os.SEEK_HOLE) // CHUNK_BYTES)
            yield from range(start // CHUNK_BYTES, number)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
