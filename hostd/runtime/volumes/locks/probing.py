"""Finds out which locks the programs of a container hold on a file.

It tries to lock the file itself, because each reading of ``/proc/locks`` waits for a grace period
of the whole kernel. The file's gate must be closed, so that no program meets such a trial lock.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import signal
import stat
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from hostd.fs.saving.small_files import SQLITE_HEADER
from hostd.runtime import syscalls
from hostd.runtime.oci import rootfs
from hostd.runtime.volumes.locks.trap_program import Mode

_RANGE_LOCK: Final = struct.Struct("hhqqi4x")
"""``struct flock``."""
_WAL_VERSION_AT, _WAL_VERSION = 18, b"\2"
"""The header of an SQLite database has this byte if the database has a write-ahead log."""
_ABSENT: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EXDEV)


class FileUse(NamedTuple):
    """What a container does with a file."""

    lock: Mode = ""
    """The strongest lock on any part of it."""
    is_open: bool = False
    size_bytes: int = 0
    has_wal: bool = False


def use_of(top: Path, path: bytes, entering: Mode) -> FileUse:
    """Return the use of a file of an overlay. Blocks, and raises OSError.

    Args:
        entering: the strongest lock that a call which has passed its trap may yet take.
    """
    if entering == "exclusive":
        return FileUse(entering, is_open=True)
    with _opened(top, path) as fd:
        if fd is None:
            return FileUse()
        lock = _lock_on(fd, tries_exclusive=not entering) or entering
        return FileUse(lock, bool(lock) or _is_open(fd), os.fstat(fd).st_size, _has_wal(fd))


def has_wal(top: Path, path: bytes) -> bool:
    """Return whether a file is an SQLite database in WAL mode. Blocks, and raises OSError."""
    with _opened(top, path) as fd:
        return fd is not None and _has_wal(fd)


@contextlib.contextmanager
def _opened(top: Path, path: bytes) -> Iterator[int | None]:
    with contextlib.ExitStack() as stack:
        fd, top_fd = None, stack.enter_context(rootfs.opened(top))
        try:
            pinned = syscalls.open_beneath(top_fd, "." + os.fsdecode(path), os.O_PATH)
        except OSError as error:
            if error.errno not in _ABSENT:
                raise
        else:
            stack.callback(os.close, pinned)
            if stat.S_IFMT(os.fstat(pinned).st_mode) in (stat.S_IFREG, stat.S_IFDIR):
                fd = os.open(f"/proc/self/fd/{pinned}", os.O_RDONLY | os.O_NONBLOCK)
                stack.callback(os.close, fd)
        yield fd


def _lock_on(fd: int, *, tries_exclusive: bool) -> Mode:
    if _meets_range_lock(fd, fcntl.F_RDLCK) or _meets_flock(fd, fcntl.LOCK_SH):
        return "exclusive"
    if _meets_range_lock(fd, fcntl.F_WRLCK):
        return "shared"
    return "shared" if tries_exclusive and _meets_flock(fd, fcntl.LOCK_EX) else ""


def _meets_range_lock(fd: int, kind: int) -> bool:
    found = fcntl.fcntl(fd, fcntl.F_OFD_GETLK, _RANGE_LOCK.pack(kind, os.SEEK_SET, 0, 0, 0))
    return bool(_RANGE_LOCK.unpack(found)[0] != fcntl.F_UNLCK)


def _meets_flock(fd: int, operation: int) -> bool:
    try:
        fcntl.flock(fd, operation | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    fcntl.flock(fd, fcntl.LOCK_UN)
    return False


def _is_open(fd: int) -> bool:
    """A write lease is granted only for a file that nobody else has open (fcntl(2))."""
    try:
        fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError:
        return True
    return False


def _has_wal(fd: int) -> bool:
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        return False
    header = os.pread(fd, _WAL_VERSION_AT + 1, 0)
    return header.startswith(SQLITE_HEADER) and header[_WAL_VERSION_AT:] == _WAL_VERSION
