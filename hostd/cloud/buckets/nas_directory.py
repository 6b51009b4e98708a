"""A directory that all hosts have mounted, as a ``BlobPlace``.

An unmounted share looks like an empty directory. So nothing is written, and nothing is reported as
absent, unless the file ``hostd-store`` is there with the id that the lab knows.
"""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import BinaryIO, Final

from hostd.cloud.buckets.blob_place import MOUNT_MARK, Entry, Progress
from hostd.cloud.buckets.directory import Directory
from hostd.fs.disks.roster import absent_mounts
from hostd.fs.durable import sync_directory

FSTAB: Final = Path("/etc/fstab")
PIECE_BYTES: Final = 1 << 20
SYNC_EVERY_BYTES: Final = 32 << 20
"""A single sync at the end of a large file would be silent for too long."""
_HOLE: Final = bytes(PIECE_BYTES)


class NASDirectory(Directory):
    """See ``BlobPlace`` for its methods."""

    store_id = ""
    """What the mark must say. While it is empty, any mark will do."""

    def mark(self) -> str:
        """Return the id in the mark, which is made if the directory is mounted and has none."""
        if self.top.is_dir() and not (self.top / MOUNT_MARK).exists():
            if absent := absent_mounts(self.top, FSTAB):
                raise OSError(errno.ENOMEDIUM, f"it is on {min(absent)}, which is not mounted")
            super().write(MOUNT_MARK, f"{secrets.token_hex(8)}\n".encode())
        return self.check_mounted()

    def check_mounted(self) -> str:
        """Return the id in the mark. Raises OSError if that is missing, or is not the lab's."""
        try:
            with self._open(MOUNT_MARK) as file:
                found = file.read(64).decode(errors="replace").strip()
        except FileNotFoundError, NotADirectoryError:
            lacks = f"lacks the file {MOUNT_MARK}" if self.top.is_dir() else "does not exist"
            raise OSError(errno.ENOMEDIUM, f"it {lacks}, so it is probably not mounted") from None
        if not found.isalnum() or self.store_id not in ("", found):
            raise OSError(
                errno.ENOMEDIUM, f"its file {MOUNT_MARK} is not the one of the lab's share"
            )
        return found

    def stat(self, path: str) -> Entry | None:
        """Return a file's size and time, or None if it is not there."""
        try:
            status = (self.top / path).stat()
        except FileNotFoundError:
            self.check_mounted()
            return None
        return Entry(path.rpartition("/")[2], False, status.st_size, status.st_mtime_ns)

    def entries(self, path: str) -> Iterator[Entry]:
        """Yield what lies in a directory."""
        self.check_mounted()
        with contextlib.suppress(FileNotFoundError), os.scandir(self.top / path) as found:
            for each in found:
                with contextlib.suppress(FileNotFoundError):
                    status = each.stat(follow_symlinks=False)
                    yield Entry(each.name, each.is_dir(), status.st_size, status.st_mtime_ns)
        self.check_mounted()

    def pieces(
        self, path: str, offset: int, length: int | None, on_size: Callable[[int], None]
    ) -> Generator[bytes]:
        """Yield a range of a file."""
        try:
            file = self._open(path)
        except FileNotFoundError:
            self.check_mounted()
            raise
        with file:
            if length is None:
                on_size(length := os.fstat(file.fileno()).st_size - offset)
            file.seek(offset)
            while length > 0 and (piece := file.read(min(length, PIECE_BYTES))):
                length -= len(piece)
                yield piece

    def write(self, path: str, data: bytes) -> None:
        """Store a small file."""
        self.check_mounted()
        super().write(path, data)
        self.check_mounted()

    def store(self, path: str, file: BinaryIO, progress: Progress) -> None:
        """Store a file of any size. Long runs of zeros become holes."""

        def fill(target: BinaryIO) -> None:
            while piece := file.read(PIECE_BYTES):
                if piece == _HOLE:
                    target.seek(PIECE_BYTES, os.SEEK_CUR)
                else:
                    target.write(piece)
                if target.tell() % SYNC_EVERY_BYTES == 0:
                    os.fdatasync(target.fileno())
                progress()
            target.truncate()
            os.fsync(target.fileno())

        self.check_mounted()
        self._put(path, fill)
        sync_directory(str((self.top / path).parent))
        self.check_mounted()

    def move(self, source: str, target: str, progress: Progress, *, may_keep: bool) -> None:
        """Rename a file."""
        self.check_mounted()
        os.utime(self.top / source)
        self._make((self.top / target).parent)
        (self.top / source).rename(self.top / target)
        sync_directory(str((self.top / target).parent))

    def abort_uploads(self, before_ns: int, progress: Progress) -> int:
        """Return 0, because unfinished files are listed here, and go with the other garbage."""
        return 0

    def _open(self, path: str) -> BinaryIO:
        try:
            return (self.top / path).open("rb", buffering=0)
        except FileNotFoundError:
            # NFS remembers that a name was missing, until its directory is opened again.
            for parent in reversed((self.top / path).parents[: path.count("/") + 1]):
                os.close(os.open(parent, os.O_RDONLY | os.O_CLOEXEC))
            return (self.top / path).open("rb", buffering=0)
