"""A directory whose files appear whole or not at all, like the objects of a bucket."""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from hostd.fs.batch import copy_sparse
from hostd.fs.durable import sync_directory, syncfs


class Directory:
    """A place in a file system; only its owner reads what is written there."""

    def __init__(self, top: Path) -> None:
        self.top = top
        self.listed = 0
        self._has_unsynced = False
        self._syncing = threading.Lock()

    def sizes(self, directory: str) -> dict[str, int]:
        """See ``backup.places.Place``."""
        found: dict[str, int] = {}
        with suppress(FileNotFoundError), os.scandir(self.top / directory) as entries:
            for entry in entries:
                path = os.path.join(directory, entry.name)
                self.listed += 1
                with suppress(FileNotFoundError):
                    if entry.is_dir(follow_symlinks=False):
                        found |= self.sizes(path)
                    else:
                        found[path] = entry.stat().st_size
        return found

    def read(self, path: str, offset: int, length: int) -> bytes:
        """See ``backup.places.Place``."""
        with (self.top / path).open("rb") as file:
            file.seek(offset)
            return file.read(length)

    def write(self, path: str, data: bytes) -> None:
        """See ``backup.places.Place``."""

        def fill(file: BinaryIO) -> None:
            with self._syncing:
                if self._has_unsynced:
                    syncfs(file.fileno())
                    self._has_unsynced = False
            file.write(data)
            file.flush()
            os.fsync(file.fileno())

        self._put(path, fill)
        sync_directory(str((self.top / path).parent))

    def upload(self, path: str, file: BinaryIO) -> None:
        """See ``backup.places.Place``; holes stay holes."""
        size = os.fstat(file.fileno()).st_size
        self._put(path, lambda target: copy_sparse(file.fileno(), target.fileno(), size))
        with self._syncing:
            self._has_unsynced = True

    def upload_stream(self, path: str, pieces: Iterator[bytes], size: int) -> None:
        """See ``backup.places.Place``; pieces of zeros become holes."""

        def fill(file: BinaryIO) -> None:
            for piece in pieces:
                if piece == bytes(len(piece)):
                    file.seek(len(piece), os.SEEK_CUR)
                else:
                    file.write(piece)
            file.truncate(size)

        self._put(path, fill)
        with self._syncing:
            self._has_unsynced = True

    def remove(self, path: str) -> None:
        """See ``backup.places.Place``."""
        (self.top / path).unlink(missing_ok=True)

    def _put(self, path: str, fill: Callable[[BinaryIO], object]) -> None:
        target = self.top / path
        self._make(target.parent)
        partial = target.with_name(f"{target.name}.{os.urandom(4).hex()}.partial")
        try:
            descriptor = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            with os.fdopen(descriptor, "wb") as file:
                fill(file)
            partial.rename(target)
        except BaseException:
            partial.unlink(missing_ok=True)
            raise

    def _make(self, directory: Path) -> None:
        """Never the top: a disk that was unmounted must not be replaced by the one below it."""
        if directory.is_dir():
            return
        if directory == self.top:
            raise OSError(errno.ENOENT, "No such directory", str(directory))
        self._make(directory.parent)
        directory.mkdir(mode=0o700, exist_ok=True)
        sync_directory(str(directory.parent))
