"""Which names of a writable layer were opened, changed, made or removed (inotify(7))."""

from __future__ import annotations

import contextlib
import ctypes
import os
import re
import struct
import threading
from typing import Final

from hostd.log import get_logger

log = get_logger(__name__)

Named = dict[bytes, "Named | None"]
"""The names of a directory: None for all of one, else which names below it."""

WATCHES_MAX: Final = 48
"""At a time; root's programs share 128."""
DIRECTORIES_MAX: Final = 50_000
NAMES_MAX: Final = 100_000

# linux/inotify.h
_MODIFY, _ATTRIB, _CLOSE_WRITE, _OPEN = 0x2, 0x4, 0x8, 0x20
_COMES_OR_GOES: Final = 0x40 | 0x80 | 0x100 | 0x200
_OVERFLOW, _IGNORED, _ONLYDIR, _ISDIR = 0x4000, 0x8000, 0x1000000, 0x40000000
_MASK: Final = _MODIFY | _ATTRIB | _CLOSE_WRITE | _OPEN | _COMES_OR_GOES | _ONLYDIR
_EVENT: Final = struct.Struct("iIII")
_READ_BYTES: Final = 4096

_libc = ctypes.CDLL(None, use_errno=True)
_slots = threading.Semaphore(WATCHES_MAX)


def is_supported() -> bool:
    """Before Linux 6.5 what is written through an overlay makes no event in its upper directory."""
    return [int(each) for each in re.findall(r"\d+", os.uname().release)[:2]] >= [6, 5]


def name_in(named: Named | None, path: bytes, *, is_whole: bool = True) -> None:
    """Add an absolute path; of a directory that is not whole only the attributes are meant."""
    *above, last = path.split(b"/")[1:]
    for name in above:
        named = None if named is None else named.setdefault(name, {})
    if named is not None and (is_whole or last not in named):
        named[last] = None if is_whole else {}


class LayerWatch:
    """Of one layer; not for several threads at once."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._paths: dict[int, bytes] = {}
        self._named: dict[bytes, bool] = {}
        self._is_lost = False

    @classmethod
    def open(cls) -> LayerWatch | None:
        """None: there is none to be had."""
        if not is_supported() or not _slots.acquire(blocking=False):
            return None
        if (descriptor := _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)) < 0:
            _slots.release()
            return None
        return cls(descriptor)

    def add(self, fd: int, path: bytes) -> None:
        """Watch an open directory, before it is read. The root's path is empty."""
        if self._descriptor < 0:
            return
        number = _libc.inotify_add_watch(self._descriptor, b"/proc/self/fd/%d" % fd, _MASK)
        self._paths[number] = path
        if number < 0 or len(self._paths) > DIRECTORIES_MAX:
            log.info("a writable layer has too many directories to be watched")
            self.close()

    def skip_opening(self, path: bytes) -> None:
        """The caller has opened this file, and looks at it next: that need not be told."""
        self._drain(path)

    def take(self, named: Named | None) -> Named | None:
        """These names and those of the events so far; None: any name may have changed."""
        self._drain(b"")
        events, self._named = self._named, {}
        is_lost, self._is_lost = self._is_lost or self._descriptor < 0, False
        if named is None or is_lost:
            return None
        for path, is_whole in events.items():
            name_in(named, path, is_whole=is_whole)
        return named

    def close(self) -> None:
        """Stop watching. May be repeated."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
            _slots.release()

    def __del__(self) -> None:
        self.close()

    def _drain(self, opened: bytes) -> None:
        with contextlib.suppress(BlockingIOError):
            for _ in range(NAMES_MAX if self._descriptor >= 0 else 0):
                data, at = os.read(self._descriptor, _READ_BYTES), 0
                while at < len(data):
                    number, mask, _, length = _EVENT.unpack_from(data, at)
                    at += _EVENT.size + length
                    self._note(number, mask, data[at - length : at].rstrip(b"\0"), opened)
            self._is_lost = True

    def _note(self, number: int, mask: int, name: bytes, opened: bytes) -> None:
        if mask & _IGNORED:
            self._paths.pop(number, None)
        elif mask & _OVERFLOW or len(self._named) > NAMES_MAX:
            self._is_lost = True
        elif name and number in self._paths and mask != _OPEN | _ISDIR:
            path = self._paths[number] + b"/" + name
            if mask != _OPEN or path != opened:
                is_whole = not mask & _ISDIR or bool(mask & _COMES_OR_GOES)
                self._named[path] = is_whole or self._named.get(path, False)
