"""The kernel's notifications of changes to files (inotify(7)). Flags are of linux/inotify.h.

The daemon and build steps both use it. ``hostd.linux.libc`` needs calls that an image may lack.
"""

from __future__ import annotations

import ctypes
import os
import struct
from typing import Final, NamedTuple

MODIFY: Final = 0x2
ATTRIB: Final = 0x4
CLOSE_WRITE: Final = 0x8
OPEN: Final = 0x20
MOVED_FROM: Final = 0x40
MOVED_TO: Final = 0x80
CREATE: Final = 0x100
DELETE: Final = 0x200
OVERFLOW: Final = 0x4000
IGNORED: Final = 0x8000
ONLYDIR: Final = 0x100_0000
ISDIR: Final = 0x4000_0000

_EVENT: Final = struct.Struct("iIII")
_READ_BYTES: Final = 64 * 1024
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


def _checked(result: int) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result


class Event(NamedTuple):
    """An event names its watch, what happened, and the entry of the directory that it concerns."""

    watch: int
    mask: int
    name: bytes


class Inotify:
    """An inotify instance that never blocks. Its owner must close it."""

    def __init__(self) -> None:
        """Create the instance.

        Raises:
            OSError: this user has too many instances.
        """
        self.fd = _checked(_LIBC.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
        """The descriptor is readable while events wait, and is -1 after ``close``."""

    def add(self, target: str | os.PathLike[str] | int, mask: int) -> int:
        """Watch a path or an open descriptor, and return the number that its events carry.

        Raises:
            OSError: the target is missing, or this user has too many watches.
        """
        path = f"/proc/self/fd/{target}" if isinstance(target, int) else target
        return _checked(_LIBC.inotify_add_watch(self.fd, os.fsencode(path), mask))

    def remove(self, watch: int) -> None:
        """End a watch, unless it has ended with its file."""
        _LIBC.inotify_rm_watch(self.fd, watch)

    def read(self) -> list[Event]:
        """Return the next events in their order, or an empty list if none is waiting."""
        try:
            data = os.read(self.fd, _READ_BYTES)
        except BlockingIOError:
            return []
        events, at = [], 0
        while at < len(data):
            watch, mask, _, length = _EVENT.unpack_from(data, at)
            at += _EVENT.size + length
            events.append(Event(watch, mask, data[at - length : at].rstrip(b"\0")))
        return events

    def close(self) -> None:
        """End all watches. A second call does nothing."""
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1
