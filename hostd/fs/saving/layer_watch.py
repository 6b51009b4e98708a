"""Which names of a writable layer were opened, changed, made or removed (inotify(7))."""

from __future__ import annotations

import threading
from typing import Final

from hostd.linux import kernel
from hostd.log import get_logger
from hostd.runner import inotify

log = get_logger(__name__)

Named = dict[bytes, "Named | None"]
"""The names of a directory: None for all of one, else which names below it."""

WATCHES_MAX: Final = 48
"""At a time; root's programs share 128."""
DIRECTORIES_MAX: Final = 50_000
NAMES_MAX: Final = 100_000

_COMES_OR_GOES: Final = inotify.MOVED_FROM | inotify.MOVED_TO | inotify.CREATE | inotify.DELETE
_IS_USED: Final = inotify.MODIFY | inotify.ATTRIB | inotify.CLOSE_WRITE | inotify.OPEN
_MASK: Final = _IS_USED | _COMES_OR_GOES | inotify.ONLYDIR
_READS_MAX: Final = 6_250
"""A container that makes events faster than they are read must not hold the reader for ever."""

_slots = threading.Semaphore(WATCHES_MAX)


def is_supported() -> bool:
    """Before Linux 6.5 what is written through an overlay makes no event in its upper directory."""
    return kernel.UPPER_EVENTS.is_expected()


def name_in(named: Named | None, path: bytes, *, is_whole: bool = True) -> None:
    """Add an absolute path; of a directory that is not whole only the attributes are meant."""
    *above, last = path.split(b"/")[1:]
    for name in above:
        named = None if named is None else named.setdefault(name, {})
    if named is not None and (is_whole or last not in named):
        named[last] = None if is_whole else {}


class LayerWatch:
    """Of one layer; not for several threads at once."""

    def __init__(self, events: inotify.Inotify) -> None:
        self._inotify = events
        self._paths: dict[int, bytes] = {}
        self._named: dict[bytes, bool] = {}
        self._is_lost = False

    @classmethod
    def open(cls) -> LayerWatch | None:
        """None: there is none to be had."""
        if not is_supported() or not _slots.acquire(blocking=False):
            return None
        try:
            return cls(inotify.Inotify())
        except OSError:
            _slots.release()
            return None

    def add(self, fd: int, path: bytes) -> None:
        """Watch an open directory, before it is read. The root's path is empty."""
        if self._inotify.fd < 0:
            return
        try:
            self._paths[self._inotify.add(fd, _MASK)] = path
            is_full = len(self._paths) > DIRECTORIES_MAX
        except OSError:
            is_full = True
        if is_full:
            log.info("a writable layer has too many directories to be watched")
            self.close()

    def skip_opening(self, path: bytes) -> None:
        """The caller has opened this file, and looks at it next: that need not be told."""
        self._drain(path)

    def take(self, named: Named | None) -> Named | None:
        """These names and those of the events so far; None: any name may have changed."""
        self._drain(b"")
        events, self._named = self._named, {}
        is_lost, self._is_lost = self._is_lost or self._inotify.fd < 0, False
        if named is None or is_lost:
            return None
        for path, is_whole in events.items():
            name_in(named, path, is_whole=is_whole)
        return named

    def close(self) -> None:
        """Stop watching. May be repeated."""
        if self._inotify.fd >= 0:
            self._inotify.close()
            _slots.release()

    def __del__(self) -> None:
        self.close()

    def _drain(self, opened: bytes) -> None:
        for _ in range(_READS_MAX if self._inotify.fd >= 0 else 0):
            if not (events := self._inotify.read()):
                return
            for number, mask, name in events:
                self._note(number, mask, name, opened)
        self._is_lost = True

    def _note(self, number: int, mask: int, name: bytes, opened: bytes) -> None:
        if mask & inotify.IGNORED:
            self._paths.pop(number, None)
        elif mask & inotify.OVERFLOW or len(self._named) > NAMES_MAX:
            self._is_lost = True
        elif name and number in self._paths and mask != inotify.OPEN | inotify.ISDIR:
            path = self._paths[number] + b"/" + name
            if mask != inotify.OPEN or path != opened:
                is_whole = not mask & inotify.ISDIR or bool(mask & _COMES_OR_GOES)
                self._named[path] = is_whole or self._named.get(path, False)
