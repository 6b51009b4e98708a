"""Where backups lie: a directory or a bucket, as files that appear whole or not at all."""

from __future__ import annotations

import errno
import os
import re
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Protocol

from hostd.errors import InvalidError
from hostd.fs.batch import copy_sparse
from hostd.fs.durable import sync_directory, syncfs

BUCKET = "s3://"


class Place(Protocol):
    """Paths are relative. Every method blocks, and raises OSError."""

    listed: int
    """How many files ``sizes`` has found so far, which shows that a long listing gets on."""

    def sizes(self, directory: str) -> dict[str, int]:
        """All files below a directory, by path; none if it is not there."""
        ...

    def read(self, path: str, offset: int, length: int) -> bytes:
        """Some bytes of a file."""
        ...

    def write(self, path: str, data: bytes) -> None:
        """Make or replace a small file; it is durable when this returns, as are all uploads."""
        ...

    def upload(self, path: str, file: BinaryIO) -> None:
        """Make or replace a file of any size; until the next ``write`` a crash may damage it."""
        ...

    def upload_stream(self, path: str, pieces: Iterator[bytes], size: int) -> None:
        """Like ``upload``, for content that is in no file. If it raises, no file appears."""
        ...

    def remove(self, path: str) -> None:
        """No error if it is not there."""
        ...


def open_place(destination: str, endpoint: str, environ: Mapping[str, str]) -> Place:
    """A bucket has the keys in ``environ``. Blocks.

    Raises:
        InvalidError: the destination or the endpoint is malformed.
    """
    if not destination.startswith(BUCKET):
        if not destination.startswith("/") or endpoint:
            raise InvalidError(
                f"{destination!r} is no bucket" + ("" if endpoint else " and no absolute path"),
                hint="give /a/directory, or s3://bucket/prefix; only a bucket has an endpoint",
            )
        return Directory(Path(destination))
    if not re.fullmatch(r"s3://[a-z0-9][a-z0-9._-]+(/.*)?", destination):
        raise InvalidError(f"{destination!r} names no bucket", hint="s3://bucket/prefix")
    if not re.fullmatch(r"(https?://[A-Za-z0-9.:\[\]-]+(/\S*)?)?", endpoint):
        raise InvalidError(f"the endpoint {endpoint!r} is no http:// or https:// address")
    # boto3 costs 40 MB and a quarter of a second: only who needs it loads it.
    from hostd.cloud.buckets.blob_bucket import options_of  # noqa: PLC0415
    from hostd.cloud.buckets.bucket import Bucket  # noqa: PLC0415

    try:
        return Bucket(options_of(destination, endpoint, environ))
    except ValueError as error:
        raise InvalidError(f"{destination} cannot be used: {error}") from error


class Directory:
    """A place in a file system; only its owner reads what is written there."""

    def __init__(self, top: Path) -> None:
        self.top = top
        self.listed = 0
        self._has_unsynced = False
        self._syncing = threading.Lock()

    def sizes(self, directory: str) -> dict[str, int]:
        """See ``Place``."""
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
        """See ``Place``."""
        with (self.top / path).open("rb") as file:
            file.seek(offset)
            return file.read(length)

    def write(self, path: str, data: bytes) -> None:
        """See ``Place``."""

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
        """See ``Place``; holes stay holes."""
        size = os.fstat(file.fileno()).st_size
        self._put(path, lambda target: copy_sparse(file.fileno(), target.fileno(), size))
        with self._syncing:
            self._has_unsynced = True

    def upload_stream(self, path: str, pieces: Iterator[bytes], size: int) -> None:
        """See ``Place``; pieces of zeros become holes."""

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
        """See ``Place``."""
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
