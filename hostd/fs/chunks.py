"""Big blobs in pieces, so that they can be read, checked and fetched before they are complete.

    cas/chunks/<64 hex>    a blob's size and the BLAKE3 of each 4 MiB chunk, and a checksum
    cas/partial/<64 hex>   what is here of the blob so far: a file of its full size, with holes

Methods are synchronous and touch files. ``fetching/partial_blob.py`` fills the partial files.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from struct import Struct
from typing import Final

from blake3 import blake3

from hostd.errors import BlobCorruptError
from hostd.fs.cas import CAS
from hostd.fs.durable import storage_errors
from hostd.fs.writer import hole_at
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
        self._lists.mkdir(mode=0o700, exist_ok=True)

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
            fd, whole = self._cas.open(name), blake3(max_threads=blake3.AUTO)
            try:
                size = os.fstat(fd).st_size
                found = ChunkList(size, b"".join(_hashes(fd, size, whole)))
            finally:
                os.close(fd)
            if whole.hexdigest() != hex_of(name):  # Readers would trust a list of rotten bytes.
                self._cas.quarantine(name)
                raise BlobCorruptError(f"blob {name} is damaged, and is in quarantine", digest=name)
            self.keep(name, found)
        return found

    def forget(self, name: Digest) -> None:
        """Remove the list and what there is of an incomplete blob."""
        (self._lists / hex_of(name)).unlink(missing_ok=True)
        self.remove_partial(name)

    def remove_partial(self, name: Digest) -> None:
        """Remove a blob's partial file. A disk that was away may have brought a second one."""
        for each in self._cas.disks.all:
            if each.exists(path := f"{each.partial}/{hex_of(name)}"):
                each.unlink(path)

    def partial_path(self, name: Digest) -> Path:
        """Where an incomplete blob lies; a path that does not exist if there is none."""
        for each in self._cas.disks.all:
            if each.exists(path := each.partial / hex_of(name)):
                return path
        return self._cas.disks.home.partial / hex_of(name)

    def partials(self) -> Iterator[Digest]:
        """Every blob of which there is a part."""
        for each in self._cas.disks.all:
            yield from map(digest, each.listing(each.partial))

    def names(self) -> Iterator[str]:
        """The 64 digits of every blob with a chunk list."""
        return (entry.name for entry in os.scandir(self._lists))


def _hashes(fd: int, size: int, whole: blake3) -> Iterator[bytes]:
    """Hash every chunk, and add it to ``whole``. Holes are known to be zeros and are not read."""
    status = os.fstat(fd)
    for start in range(0, size, CHUNK_BYTES):
        length = min(CHUNK_BYTES, size - start)
        if zeros := hole_at(fd, status, start, length):
            whole.update(zeros)
            yield hash_of_zeros(length)
        else:
            data = os.pread(fd, length, start)
            whole.update(data)
            yield blake3(data, max_threads=blake3.AUTO).digest()


@functools.lru_cache(maxsize=64)
def hash_of_zeros(length: int) -> bytes:
    """The hash of so many zeros."""
    return blake3(bytes(length)).digest()
