"""Changes the mounts inside a running container.

    mount_program.py ro|rw PID SOURCE TARGET     put the host's SOURCE in the place of TARGET
    mount_program.py add PID SOURCE TARGET       mount it there, and take nothing off
    mount_program.py remove PID SOURCE TARGET    take TARGET off, even if it is in use
    mount_program.py copy FROM_PID TO_PID [TARGET SOURCE]...

It is a program of its own, because a process with threads cannot enter another mount namespace. The
exit status is 0, or the errno of what has failed, with a sentence on standard error. EBUSY means
that TARGET is in use, and that nothing was changed.

A container may have put a link on the way to a target, to have /proc/sys or the like uncovered.
"""

from __future__ import annotations

import ctypes
import errno
import os
import sys

sys.path.append(__file__.rsplit("/", 4)[0])  # The program starts without site-packages.
from hostd.linux import libc

OPEN_TREE, MOVE_MOUNT, OPENAT2 = 428, 429, 437  # The same numbers on every architecture.
OPEN_TREE_CLONE, AT_EMPTY_PATH, AT_FDCWD = 1, 0x1000, -100
MOVE_MOUNT_F_EMPTY_PATH, MOVE_MOUNT_T_EMPTY_PATH = 0x04, 0x40
RESOLVE_NO_SYMLINKS = 0x04
CLONE_NEWNS = 0x20000
MS_RDONLY, MS_NOSUID, MS_NODEV, MS_NOEXEC, MS_REMOUNT, MS_BIND = 1, 2, 4, 8, 32, 4096
MNT_DETACH, UMOUNT_NOFOLLOW = 2, 8


def change(how: str, pid: str, source: str, target: str) -> None:
    """Replace, add or remove one mount. An added one keeps the flags of its source."""
    namespace = _namespace_of(pid)
    clone = _clone(AT_FDCWD, source, what=source)
    _enter(namespace)
    parent, name = os.path.split(target)
    os.chdir(parent)
    if os.path.join(os.getcwd(), name).split("/")[1] in ("proc", "sys", "dev"):
        raise OSError(errno.EPERM, "it leads into a file system of the kernel", target)
    if how != "add":
        flags = UMOUNT_NOFOLLOW | (MNT_DETACH if how == "remove" else 0)
        libc.checked(libc.c.umount2(os.fsencode(name), flags), target)
    if how != "remove":
        _attach(clone, AT_FDCWD, name, what=target)
    if how in ("ro", "rw"):
        _restrict(name, MS_RDONLY if how == "ro" else 0)


def copy(from_pid: str, to_pid: str, *paths: str) -> None:
    """Show each source of one process at its target in the namespace of another.

    A pair is left out if one of its paths has a link in it. What covers a file in /proc is a file
    of the host, and becomes read-only.
    """
    origin, destination = _namespace_of(from_pid), _namespace_of(to_pid)
    clones = {}
    _enter(origin)
    for target, source in zip(paths[::2], paths[1::2], strict=True):
        if (fd := _open_without_links(source)) is not None:
            clones[target] = _clone(fd, "", what=source)
    _enter(destination)
    for target, clone in clones.items():
        if (fd := _open_without_links(target)) is not None:
            _attach(clone, fd, "", what=target)
            if target.startswith("/proc/"):
                _restrict(target, MS_RDONLY | MS_NOEXEC)


def _namespace_of(pid: str) -> int:
    return os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY)


def _enter(namespace: int) -> None:
    libc.checked(libc.c.setns(namespace, CLONE_NEWNS), "setns")


def _clone(at: int, path: str, *, what: str) -> int:
    """Return a detached copy of the mount at a path. An empty path stands for ``at`` itself."""
    flags = OPEN_TREE_CLONE | (0 if path else AT_EMPTY_PATH)
    return libc.syscall(OPEN_TREE, at, os.fsencode(path), flags, what=what)


def _attach(clone: int, at: int, path: str, *, what: str) -> None:
    """Mount a clone at a path. An empty path stands for ``at`` itself."""
    flags = MOVE_MOUNT_F_EMPTY_PATH | (0 if path else MOVE_MOUNT_T_EMPTY_PATH)
    libc.syscall(MOVE_MOUNT, clone, b"", at, os.fsencode(path), flags, what=what)


def _restrict(path: str, flags: int) -> None:
    """Remount with these flags, and without devices and set-user-ID programs."""
    options = ctypes.c_ulong(MS_REMOUNT | MS_BIND | MS_NOSUID | MS_NODEV | flags)
    libc.checked(libc.c.mount(None, os.fsencode(path), None, options, None), path)


def _open_without_links(path: str) -> int | None:
    how = (ctypes.c_uint64 * 3)(os.O_PATH, 0, RESOLVE_NO_SYMLINKS)
    try:
        return libc.syscall(OPENAT2, AT_FDCWD, os.fsencode(path), how, ctypes.sizeof(how))
    except OSError as error:
        if error.errno in (errno.ELOOP, errno.ENOENT):
            return None
        raise


if __name__ == "__main__":
    try:
        if sys.argv[1] == "copy":
            copy(*sys.argv[2:])
        else:
            change(*sys.argv[1:])
    except OSError as failure:
        print(f"{failure.filename}: {failure.strerror}", file=sys.stderr)  # noqa: T201 - its only output
        sys.exit(failure.errno)
