"""Tells which directories of a writable layer were renamed or deleted.

Two readings of a layer cannot tell that, because such a directory may exist for only a moment.
Neither can inotify, which needs a watch on its parent first. So a fanotify(7) mark covers the
layer's whole file system, and the caller drops the events of other layers.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from hostd.linux import kernel, libc

# linux/fanotify.h
_CLOEXEC_NONBLOCK, _REPORT_DFID_NAME = 0x3, 0xC00
_MARK_ADD_FILESYSTEM, _MARK_IGNORE_SURV = 0x101, 0x440
_MOVED_FROM, _DELETE, _MOVE_SELF, _ON_DIRECTORY = 0x40, 0x200, 0x800, 0x4000_0000
_REMOVALS = _MOVED_FROM | _DELETE | _MOVE_SELF
_EVENT: Final = struct.Struct("=IBBHQii")
_HANDLE_AT: Final = _EVENT.size + 12
"""After the event come the header of its one record, and the id of the file system."""
_HANDLE: Final = struct.Struct("=Ii")
READS_MAX: Final = 64
READ_BYTES: Final = 1 << 16


class RemovedDirectories:
    """The events of one layer's file system. Its methods block."""

    def __init__(self, upper: Path) -> None:
        """Begin to watch. Raises OSError on a file system without file handles."""
        with contextlib.ExitStack() as stack:
            self._upper = os.open(upper, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            stack.callback(os.close, self._upper)
            flags = _CLOEXEC_NONBLOCK | _REPORT_DFID_NAME
            self._group = libc.checked(libc.c.fanotify_init(flags, os.O_RDONLY), "fanotify")
            stack.callback(os.close, self._group)
            self._mark(0, _REMOVALS | _ON_DIRECTORY)
            if not kernel.IGNORED_FILE_EVENTS.is_hidden():
                with contextlib.suppress(OSError):  # ``take`` then drops the events of files.
                    self._mark(_MARK_IGNORE_SURV, _REMOVALS)
            self.close = stack.pop_all().close

    def _mark(self, flags: int, mask: int) -> None:
        flags |= _MARK_ADD_FILESYSTEM
        done = libc.c.fanotify_mark(self._group, flags, ctypes.c_uint64(mask), self._upper, None)
        libc.checked(done, "fanotify")

    def take(self) -> list[tuple[bytes, bytes]]:
        """Return the host's paths that directories have lost since the last call.

        One that was renamed comes a second time, with its handle for ``path_of``. A directory whose
        parent is gone too is left out, because that parent has its own event.
        """
        parents: dict[bytes, bytes] = {}
        moving: dict[int, bytes] = {}
        found = []
        for mask, pid, handle, name in self._events():
            if mask & _MOVE_SELF:  # It follows the event with the old name.
                if path := moving.pop(pid, b""):
                    found.append((path, handle))
                continue
            if handle not in parents:
                parents[handle] = self.path_of(handle)
            path = parents[handle] and parents[handle] + b"/" + name
            if mask & _MOVED_FROM:
                moving[pid] = path
            if path:
                found.append((path, b""))
        return found

    def _events(self) -> Iterator[tuple[int, int, bytes, bytes]]:
        """Yield each event's mask and process, with its directory's parent handle and name."""
        for _ in range(READS_MAX):
            try:
                data = os.read(self._group, READ_BYTES)
            except BlockingIOError:
                return
            at = 0
            while at < len(data):
                length, _, _, _, mask, _, pid = _EVENT.unpack_from(data, at)
                if mask & _ON_DIRECTORY and length > _HANDLE_AT:
                    record = data[at + _HANDLE_AT : at + length]
                    end = _HANDLE.size + _HANDLE.unpack_from(record)[0]
                    yield mask, pid, record[:end], record[end:].partition(b"\0")[0]
                at += length

    def path_of(self, handle: bytes) -> bytes:
        """Return the present path of a directory, or nothing if it was deleted."""
        fd = libc.c.open_by_handle_at(self._upper, handle, os.O_PATH | os.O_CLOEXEC)
        if fd < 0:
            return b""
        try:
            return os.readlink(b"/proc/self/fd/%d" % fd) if os.fstat(fd).st_nlink else b""
        except OSError:  # The path is too long.
            return b""
        finally:
            os.close(fd)
