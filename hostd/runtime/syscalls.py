"""The few kernel calls that Python does not offer: mounts, namespaces, prctl, openat2.

Thin and checked: each raises OSError with the kernel's errno and the path it was about. ctypes
releases the interpreter lock during a call, so waiting ones belong in a thread.
"""

from __future__ import annotations

import ctypes
import errno
import os
import platform
import struct
from collections.abc import Mapping, Sequence

from hostd.linux import libc

MS_RDONLY = 1
MS_NOSUID = 2
MS_NODEV = 4
MS_NOEXEC = 8
MS_REMOUNT = 32
MS_BIND = 4096
MS_REC = 16384
MS_PRIVATE = 1 << 18
MS_SLAVE = 1 << 19
MS_SHARED = 1 << 20
MNT_DETACH = 2
UMOUNT_NOFOLLOW = 8

# linux/mount.h and asm-generic/unistd.h: the same numbers on x86-64 and arm64
_FSOPEN, _FSCONFIG, _FSMOUNT = 430, 431, 432
_FSOPEN_CLOEXEC = _FSMOUNT_CLOEXEC = 1
_SET_STRING, _CREATE = 1, 6

CLONE_NEWNS = 0x0002_0000
CLONE_NEWNET = 0x4000_0000

RESOLVE_NO_MAGICLINKS = 0x02
RESOLVE_NO_SYMLINKS = 0x04
RESOLVE_BENEATH = 0x08
RESOLVE_IN_ROOT = 0x10

_OPENAT2 = 437  # The same number on every architecture (asm-generic/unistd.h).
_SETGROUPS = {"x86_64": 116, "aarch64": 159, "riscv64": 159, "ppc64le": 81, "s390x": 206}
_PR_SET_CHILD_SUBREAPER = 36
_SOL_SOCKET, _SO_PEERGROUPS, _NGROUPS_MAX = 1, 59, 65_536


def set_subreaper(*, is_on: bool) -> None:
    """Make this process the parent of its orphaned descendants, or no more (prctl(2))."""
    libc.checked(
        libc.c.prctl(_PR_SET_CHILD_SUBREAPER, int(is_on), 0, 0, 0), "PR_SET_CHILD_SUBREAPER"
    )


def mount(
    source: str, target: str | os.PathLike[str], kind: str = "", flags: int = 0, data: str = ""
) -> None:
    """mount(2)."""
    where = os.fsencode(target)
    result = libc.c.mount(
        os.fsencode(source),
        where,
        kind.encode() or None,
        ctypes.c_ulong(flags),
        data.encode() or None,
    )
    libc.checked(result, os.fsdecode(where))


def detached_tmpfs(options: Mapping[str, str], attributes: int = 0) -> int:
    """Return a descriptor of a new tmpfs that is mounted nowhere, and ends with its last user."""
    context = libc.syscall(_FSOPEN, b"tmpfs", _FSOPEN_CLOEXEC)
    try:
        for key, value in options.items():
            libc.syscall(_FSCONFIG, context, _SET_STRING, key.encode(), value.encode(), 0)
        libc.syscall(_FSCONFIG, context, _CREATE, None, None, 0)
        return libc.syscall(_FSMOUNT, context, _FSMOUNT_CLOEXEC, attributes)
    finally:
        os.close(context)


def unmount(target: str | os.PathLike[str]) -> None:
    """umount2(2), lazily: what is still open there goes on."""
    where = os.fsencode(target)
    libc.checked(libc.c.umount2(where, MNT_DETACH | UMOUNT_NOFOLLOW), os.fsdecode(where))


def unshare(flags: int) -> None:
    """unshare(2), for the calling thread."""
    libc.checked(libc.c.unshare(flags), "unshare")


def setns(fd: int, kind: int) -> None:
    """setns(2), for the calling thread."""
    libc.checked(libc.c.setns(fd, kind), "setns")


def peer_groups(fd: int) -> tuple[int, ...]:
    """The supplementary groups of who connected a unix socket; Python's call takes 256 at most."""
    groups = (ctypes.c_uint32 * _NGROUPS_MAX)()
    size = ctypes.c_uint32(ctypes.sizeof(groups))
    found = libc.c.getsockopt(fd, _SOL_SOCKET, _SO_PEERGROUPS, groups, ctypes.byref(size))
    libc.checked(found, "SO_PEERGROUPS")
    return tuple(groups[: size.value // ctypes.sizeof(ctypes.c_uint32)])


def set_thread_file_ids(uid: int, gid: int, groups: Sequence[int]) -> None:
    """Set the ids by which the kernel checks the calling thread's file access (setfsuid(2)).

    The C library's ``setgroups`` would change every thread, so the system call is made directly.
    """
    listed = (ctypes.c_uint32 * len(groups))(*groups)
    libc.syscall(_SETGROUPS[platform.machine()], len(groups), listed, what="setgroups")
    for change, wanted in ((libc.c.setfsgid, gid), (libc.c.setfsuid, uid)):
        change(ctypes.c_uint32(wanted))
        if change(-1) & 0xFFFF_FFFF != wanted:  # These calls report no errors.
            raise OSError(errno.EPERM, os.strerror(errno.EPERM), change.__name__)


def open_in_root(root_fd: int, path: str, flags: int, mode: int = 0) -> int:
    """Open a path as if ``root_fd`` were the root: no link leads out (openat2(2), Linux 5.6)."""
    return _openat2(root_fd, path, flags, mode, RESOLVE_IN_ROOT | RESOLVE_NO_MAGICLINKS)


def open_beneath(root_fd: int, path: str, flags: int) -> int:
    """Open a relative path below ``root_fd`` that has no links at all (openat2(2))."""
    return _openat2(root_fd, path, flags, 0, RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS)


def _openat2(root_fd: int, path: str, flags: int, mode: int, resolve: int) -> int:
    how = struct.pack("QQQ", flags | os.O_CLOEXEC, mode, resolve)
    where = os.fsencode(path)
    if b"\0" in where:  # The kernel would take what is before it for the whole path.
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL), path)
    return libc.syscall(_OPENAT2, root_fd, where, how, len(how), what=path)
