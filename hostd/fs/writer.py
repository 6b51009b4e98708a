"""One blob in the making."""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from blake3 import blake3

from hostd.errors import BlobCorruptError, BlobMissingError, PayloadTooLargeError
from hostd.fs.disks.directory import StoreDirectory
from hostd.fs.durable import storage_errors, sync_directory
from hostd.fs.stamps import stamp_of
from hostd.ids import Digest, digest
from hostd.linux import libc

if TYPE_CHECKING:
    from hostd.fs.cas import CAS

BLOB_MODE: Final = 0o444
"""Of every blob: a layer's files take their attributes from the index, never from here."""
HOLE_BYTES_MIN: Final = 64 << 10
"""So many zeros in one write become a hole, so that a sparse file stays small in every store."""
WRITE_BACK_BYTES: Final = 32 << 20
"""The disk begins to write after so much, so that the final sync has little left to wait for."""
_ZEROS: Final = bytes(8 << 20)


def write_sparse(descriptor: int, data: bytes | bytearray | memoryview) -> None:
    """Append bytes to a file, as a hole if they are many zeros."""
    view = memoryview(data)
    if len(view) >= HOLE_BYTES_MIN and _ZEROS.startswith(view):
        os.ftruncate(descriptor, os.lseek(descriptor, len(view), os.SEEK_CUR))
        return
    while view:
        view = view[os.write(descriptor, view) :]


def hole_at(descriptor: int, status: os.stat_result, offset: int, length: int) -> memoryview | None:
    """Return so many zeros if a file with this status has a hole there, which need not be read.

    Reading a hole would fill the page cache with zeros, in the place of other programs' files.
    """
    is_sparse = status.st_blocks * 512 < status.st_size
    if not is_sparse or length > len(_ZEROS) or offset + length > status.st_size:
        return None
    position = os.lseek(descriptor, 0, os.SEEK_CUR)
    try:
        data_at = os.lseek(descriptor, offset, os.SEEK_DATA)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        data_at = os.fstat(descriptor).st_size  # No data follows, or the file has shrunk.
    os.lseek(descriptor, position, os.SEEK_SET)
    return memoryview(_ZEROS)[:length] if data_at >= offset + length else None


class BlobWriter:
    """One blob in the making: ``with cas.writer() as w: w.write(…); name = w.commit()``.

    Leaving the block without ``commit`` drops what was written. Not for several threads at once.
    """

    def __init__(
        self,
        cas: CAS,
        *,
        expected: Digest | None,
        size_max: int | None,
        sync: bool,
        within: StoreDirectory | None = None,
    ) -> None:
        """Begin a blob. With ``within``, its file stays in that directory."""
        self._cas = cas
        self._expected = expected
        self._size_max = size_max
        self._sync = sync
        self._hasher = blake3(max_threads=1)
        self.size = 0
        self._may_move = within is None
        self._final_path = ""
        self._written_back = 0
        self._begin(within or cas.directory_for(0))

    def _begin(self, directory: StoreDirectory) -> None:
        path = directory.scratch.name()
        with storage_errors():
            self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, BLOB_MODE)
        self._directory, self._path = directory, path

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.abort()

    def __del__(self) -> None:
        self.abort()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Add bytes.

        Raises:
            PayloadTooLargeError: more than ``size_max``.
            StorageFullError: no space is left.
        """
        self.size += len(data)
        if self._size_max is not None and self.size > self._size_max:
            raise PayloadTooLargeError(
                f"blob is over {self._size_max} bytes",
                size_bytes=self.size,
                limit_bytes=self._size_max,
            )
        self._make_room(len(data))
        self._hasher.update(data)
        with storage_errors():
            write_sparse(self._fd, data)
        if self._sync and self.size - self._written_back >= WRITE_BACK_BYTES:
            libc.begin_write_back(self._fd)
            self._written_back = self.size

    def open_written(self) -> int:
        """Return a descriptor of what was written, also after ``commit``. Any thread may call this.

        Raises:
            BlobMissingError: the blob was given up.
        """
        with suppress(FileNotFoundError):
            return os.open(self._path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            return os.open(self._final_path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            raise BlobMissingError("the unfinished blob was given up") from None

    def _make_room(self, more: int) -> None:
        """Go on in another directory if this one is full and another has room for all of it."""
        cas, so_far = self._cas, self.size - more
        if self._may_move and cas.disks.others and cas.room(self._directory) < more:
            if cas.room(other := cas.directory_for(self.size)) >= self.size:
                self._move_to(other)
            cas.check_room(more, so_far=so_far)
        cas.check_room(more, so_far=so_far, within=self._directory)

    def _move_to(self, directory: StoreDirectory) -> None:
        old = self._fd, self._path, self._directory
        self._begin(directory)
        try:
            with storage_errors():
                for offset in range(0, os.fstat(old[0]).st_size, len(_ZEROS)):
                    write_sparse(self._fd, os.pread(old[0], len(_ZEROS), offset))
        except BaseException:
            self.abort()
            self._fd, self._path, self._directory = old
            raise
        os.close(old[0])
        with suppress(OSError):  # Its disk may be gone.
            os.unlink(old[1])

    def commit(self) -> Digest:
        """Give the content its name and its place; on disk when this returns (if ``sync``).

        Raises:
            BlobCorruptError: the content is not the expected one.
            StorageFullError: no space is left.
        """
        name = digest(self._hasher.hexdigest())
        if self._expected is not None and name != self._expected:
            raise BlobCorruptError(
                f"content of {self.size} bytes is {name}, expected {self._expected}",
                digest=self._expected,
            )
        with storage_errors():
            if self._sync:
                os.fdatasync(self._fd)
            self._final_path = self._directory.file(name)
            status = self._cas.adopt(name, self._path)
            self._path = ""
            if self._sync:
                sync_directory(self._directory.folder(name))
        self._cas.record([(bytes.fromhex(name[7:]), stamp_of(status))], persist=self._sync)
        self.abort()
        return name

    def abort(self) -> None:
        """Drop what was written, unless it was committed. May be called more than once."""
        fd, self._fd = getattr(self, "_fd", -1), -1
        if fd >= 0:
            os.close(fd)
            if self._path:
                with suppress(FileNotFoundError):
                    os.unlink(self._path)
