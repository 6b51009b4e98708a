"""Copy mounts into a running container: ``copy_mount.py FROM_PID TO_PID [TARGET SOURCE]...``.

Each SOURCE in the mount namespace of FROM_PID appears at its TARGET in that of TO_PID. Like
``swap_mount.py``, this is a program of its own, whose exit status is the errno of what has failed.
A container could uncover /proc/sys through a link, so a pair is left out if a path has one in it.
What covers a file in /proc is a file of the host, and becomes read-only.
"""

from __future__ import annotations

import ctypes
import errno
import os
import sys

sys.path.append(__file__.rsplit("/", 4)[0])  # The program starts without site-packages.
from hostd import libc

OPEN_TREE, MOVE_MOUNT, OPENAT2 = 428, 429, 437  # The same numbers on every architecture.
OPEN_TREE_CLONE, AT_EMPTY_PATH, AT_FDCWD = 1, 0x1000, -100
MOVE_MOUNT_EMPTY_PATHS = 0x04 | 0x40
RESOLVE_NO_SYMLINKS = 0x04
CLONE_NEWNS = 0x20000
REMOUNT_READ_ONLY = 1 | 2 | 4 | 8 | 32 | 4096
"""MS_RDONLY, MS_NOSUID, MS_NODEV, MS_NOEXEC, MS_REMOUNT and MS_BIND."""


def _open_without_links(path: str) -> int | None:
    how = (ctypes.c_uint64 * 3)(os.O_PATH, 0, RESOLVE_NO_SYMLINKS)
    try:
        return libc.syscall(OPENAT2, AT_FDCWD, os.fsencode(path), how, ctypes.sizeof(how))
    except OSError as error:
        if error.errno in (errno.ELOOP, errno.ENOENT):
            return None
        raise


def main(from_pid: str, to_pid: str, *paths: str) -> None:
    """Clone all sources, and then attach the clones."""
    origin, destination = (
        os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY) for pid in (from_pid, to_pid)
    )
    clones = {}
    libc.checked(libc.c.setns(origin, CLONE_NEWNS), "setns")
    for target, source in zip(paths[::2], paths[1::2], strict=True):
        if (fd := _open_without_links(source)) is not None:
            flags = OPEN_TREE_CLONE | AT_EMPTY_PATH
            clones[target] = libc.syscall(OPEN_TREE, fd, b"", flags, what=source)
    libc.checked(libc.c.setns(destination, CLONE_NEWNS), "setns")
    for target, clone in clones.items():
        if (fd := _open_without_links(target)) is not None:
            libc.syscall(MOVE_MOUNT, clone, b"", fd, b"", MOVE_MOUNT_EMPTY_PATHS, what=target)
            if target.startswith("/proc/"):
                options = ctypes.c_ulong(REMOUNT_READ_ONLY)
                libc.checked(libc.c.mount(None, os.fsencode(target), None, options, None), target)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except OSError as failure:
        print(failure, file=sys.stderr)  # noqa: T201 - its only output
        sys.exit(failure.errno)
