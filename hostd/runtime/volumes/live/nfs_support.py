"""Finds out whether this host can share live volumes with others."""

from __future__ import annotations

import contextlib
import ctypes
import functools
import os
import struct
from pathlib import Path

from hostd.fs import mounting
from hostd.linux import libc

_AT_FDCWD, _AT_SYMLINK_FOLLOW, _HANDLE_BYTES = -100, 0x400, 128


@functools.cache
def why_no_nfs(data_dir: Path) -> str:
    """Return what this host lacks for NFS, or an empty string. It loads no module, and blocks."""
    known, modules = Path("/proc/filesystems").read_text().split(), ""
    with contextlib.suppress(OSError):
        modules = Path("/lib/modules", os.uname().release, "modules.dep").read_text()
    for file_system, module, role in (("nfsd", "nfsd", "server"), ("nfs4", "nfsv4", "client")):
        if file_system not in known and f"/{module}.ko" not in modules:
            return f"its kernel has no NFS {role} (module {module})"
    with contextlib.suppress(FileNotFoundError):
        if Path("/proc/self/uid_map").read_text().split() != ["0", "0", str(2**32 - 1)]:
            return "hostd runs in a user namespace, which may not mount NFS"
    handle = ctypes.create_string_buffer(struct.pack("I", _HANDLE_BYTES), 8 + _HANDLE_BYTES)
    mount_id = ctypes.byref(ctypes.c_int())
    if libc.c.name_to_handle_at(_AT_FDCWD, bytes(data_dir), handle, mount_id, _AT_SYMLINK_FOLLOW):
        return f"NFS cannot export the file system of {data_dir}"
    return ""


def is_on_zfs(data_dir: Path) -> bool:
    """Return whether a directory is on ZFS, which may fail the server's subtree check.

    Before 2026, OpenZFS cannot find the parent of a file that has left the kernel's cache.
    """
    kinds = {each.path: each.fstype for each in mounting.mount_entries()}
    path = data_dir.resolve()
    return next((kinds[each] for each in (path, *path.parents) if each in kinds), "") == "zfs"
