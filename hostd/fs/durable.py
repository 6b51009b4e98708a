"""What makes bytes and names outlive a power failure, and what a full disk means."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

from hostd.errors import ConflictError, StorageFullError, is_disk_full
from hostd.linux import libc


@contextmanager
def storage_errors() -> Iterator[None]:
    """Say that the disk is full in our own terms."""
    try:
        yield
    except OSError as error:
        if is_disk_full(error):
            raise StorageFullError(
                "the data directory has no space left; nothing was changed",
                hint="hostctl disk shows what takes the space, and how to free it",
            ) from error
        raise


def syncfs(fd: int) -> None:
    """Put everything on disk that was written to the file system of ``fd`` (syncfs(2))."""
    libc.checked(libc.c.syncfs(fd))


def sync_directory(path: str) -> None:
    """Put a directory's names on disk."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def changed(path: bytes) -> ConflictError:
    """The error for a file that changed while it was being stored."""
    return ConflictError(f"{os.fsdecode(path)!r} changed while it was being stored")
