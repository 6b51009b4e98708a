"""Gives files the attributes of blobs, and links them into the store.

The pool runs ``link_files`` beside a batch's own hashing, because linking takes a third of the time
of a small file, and a thread would wait for the interpreter's lock after each system call. The
module imports little, so that the task starts at once.
"""

from __future__ import annotations

import os
from contextlib import suppress

BLOB_MODE = 0o444
"""That of ``writer.py``, whose import would load the whole package."""
SPARE_BYTES_MAX = 16 << 10
"""A file that takes so much more space than its size has blocks allocated beyond its end."""

Link = tuple[bytes, str, int, int, bool]
"""A file's path, its path in the store, its inode, its size, and whether it needs cleaning."""
Stamp = tuple[int, int, int, int]
"""A blob's inode, size, mtime and ctime."""


def make_plain(fd: int, status: os.stat_result, *, has_xattrs: bool) -> None:
    """Take owner, permissions and extended attributes from a file that becomes a blob."""
    if status.st_uid or status.st_gid:
        os.fchown(fd, 0, 0)
    if status.st_mode & 0o7777 != BLOB_MODE:
        os.fchmod(fd, BLOB_MODE)
    for name in os.listxattr(fd) if has_xattrs else ():
        with suppress(OSError):
            os.removexattr(fd, name)


def has_spare_blocks(status: os.stat_result) -> bool:
    """Return whether a file has blocks allocated beyond its end."""
    return status.st_blocks * 512 > status.st_size + SPARE_BYTES_MAX


def prepare_link(path: bytes, now_ns: int, *, needs_cleaning: bool) -> None:
    """Give a file a blob's mode and time.

    Args:
        needs_cleaning: it also has an owner, extended attributes or spare blocks to lose.
    """
    if needs_cleaning:
        fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            status = os.fstat(fd)
            make_plain(fd, status, has_xattrs=True)
            if has_spare_blocks(status):
                os.truncate(path, status.st_size)
        finally:
            os.close(fd)
    os.chmod(path, BLOB_MODE)
    os.utime(path, ns=(now_ns, now_ns))


def link_files(links: list[Link], now_ns: int) -> list[Stamp | None]:
    """Link files into the store, and return their stamps.

    A file that meets any obstacle gets None. The daemon then treats it itself, and names the error.
    That includes a file which a killed process has linked already.
    """
    stamps = []
    for link in links:
        try:
            stamps.append(_link_file(link, now_ns))
        except OSError:
            stamps.append(None)
    return stamps


def _link_file(link: Link, now_ns: int) -> Stamp | None:
    path, target, inode, size, needs_cleaning = link
    prepare_link(path, now_ns, needs_cleaning=needs_cleaning)
    os.link(path, target, follow_symlinks=False)
    status = os.stat(target)
    if (status.st_ino, status.st_size, status.st_mtime_ns) != (inode, size, now_ns):
        os.unlink(target)
        return None
    return inode, size, now_ns, status.st_ctime_ns
