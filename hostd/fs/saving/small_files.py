"""The pool's task that reads, hashes and copies the small files of one directory.

It takes only files that need no special care. The daemon reads all others itself, and so names any
error. The module imports little, so that the task starts at once.
"""

from __future__ import annotations

import fcntl
import os
import signal
import stat
from contextlib import suppress
from typing import Final, NamedTuple

from blake3 import blake3

from hostd.fs.erofs_format import INLINE_MAX
from hostd.fs.saving.linking_program import BLOB_MODE
from hostd.fs.saving.stat_cache import stamp_of

O_FILE: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
JOURNALS: Final = (b"-wal", b"-journal")
SQLITE_HEADER: Final = b"SQLite format 3\0"
SIZE_BYTES_MAX: Final = 256 << 10
"""Most of the work on a larger file is done without the interpreter's lock anyway."""

Request = tuple[bytes, int, str]
"""A request holds a file's name, its saved stamp, and a path if a copy is wanted."""


class SmallFile(NamedTuple):
    """A file that had no writer, and did not change while it was read."""

    status: os.stat_result
    content: bytes
    """This is the content of a file that fits into the index, and the hash of any other."""
    has_label: bool
    """SELinux has given it an extended attribute, which is not saved."""
    copy: os.stat_result | None = None


def read_small_files(requests: list[Request], directory: int) -> list[SmallFile | None]:
    """Return a result for each request. A copy exists only where the result names one."""
    results = []
    for name, saved_stamp, copy_path in requests:
        remove_copy(copy_path)  # A killed process may have left it.
        try:
            results.append(_read(directory, name, saved_stamp, copy_path))
        except OSError:
            remove_copy(copy_path)
            results.append(None)
    return results


def remove_copy(path: str) -> None:
    """Delete the copy of a request, if there is one."""
    if path:
        with suppress(OSError):  # The scratch directory is removed when the daemon ends.
            os.unlink(path)


def _read(directory: int, name: bytes, saved_stamp: int, copy_path: str) -> SmallFile | None:
    status = os.lstat(name, dir_fd=directory)
    stamp = stamp_of(status)
    # An unchanged file is not opened, because a watch would name it for the next reading again.
    if stamp == saved_stamp or name.endswith(JOURNALS):
        return None
    if not stat.S_ISREG(status.st_mode) or status.st_nlink > 1 or status.st_size > SIZE_BYTES_MAX:
        return None
    fd = os.open(name, O_FILE, dir_fd=directory)
    try:
        xattrs = os.listxattr(fd)
        if has_writer(fd) or xattrs not in ([], ["security.selinux"]):
            return None
        data = os.pread(fd, status.st_size, 0)
        is_quiet = len(data) == status.st_size and stamp_of(os.fstat(fd)) == stamp
    finally:
        os.close(fd)
    if not is_quiet or data.startswith(SQLITE_HEADER):
        return None
    if len(data) <= INLINE_MAX:
        return SmallFile(status, data, bool(xattrs))
    copy = _write_copy(copy_path, data) if copy_path else None
    return SmallFile(status, blake3(data).digest(), bool(xattrs), copy)


def _write_copy(path: str, data: bytes) -> os.stat_result:
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, BLOB_MODE), "wb") as copy:
        copy.write(data)
        copy.flush()
        return os.fstat(copy.fileno())


def has_writer(fd: int) -> bool:
    """Return whether anybody has the file open or mapped for writing.

    A read lease is granted only for a file that has no such user (fcntl(2)).
    """
    try:
        fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)  # As in ``eviction.is_open``.
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError:
        return True
    return False
