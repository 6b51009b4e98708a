"""Tells within microseconds that nobody has touched a writable layer since a given moment.

One inotify instance serves all layers of a host, and watches every directory of each. A write
through a mapping makes no event, so opening a file of the layer counts as touching it. Whenever
events may have been missed, a layer counts as touched, which only costs a reading.
"""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from hostd.fs.saving import layer_watch
from hostd.runner import inotify
from hostd.runtime import syscalls
from hostd.runtime.oci import rootfs

DIRECTORIES_MAX: Final = 20_000
"""A layer with more directories is not watched, so that it leaves watches for the others."""
READS_MAX: Final = 64
"""A container that makes events faster than they are read must not hold up the event loop."""

_APPEARS: Final = inotify.CREATE | inotify.MOVED_TO
_CHANGES: Final = inotify.MODIFY | inotify.ATTRIB | inotify.MOVED_FROM | inotify.DELETE
_MASK: Final = _APPEARS | _CHANGES | inotify.OPEN | inotify.ONLYDIR
_GONE: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


class WatchedLayer:
    """One layer. Only ``WriteWatch`` changes its attributes, under its lock."""

    def __init__(self, upper: Path, mounted_at: Path) -> None:
        # Before Linux 6.5, a write makes its event only in the overlay's own directory.
        self.tops = (upper,) if layer_watch.is_supported() else (upper, mounted_at)
        self.is_touched = True
        self.is_watchable = True
        self.unwatched = {"."}
        """These directories, and those below them, may lack watches."""
        self.watches: set[int] = set()


class WriteWatch:
    """The watch of a host. Any thread may call its methods."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._inotify: inotify.Inotify | None = None
        self._places: dict[int, tuple[WatchedLayer, str]] = {}

    def is_touched(self, layer: WatchedLayer) -> bool:
        """Return whether a layer may have changed since ``reset`` returned. Does not block."""
        if not layer.is_touched:
            with self._lock:
                self._read_events()
        return layer.is_touched

    def reset(self, layer: WatchedLayer) -> None:
        """Forget what has happened so far, which the caller then reads from the layer. Blocks."""
        with self._lock:
            self._read_events()
            pending, layer.unwatched = list(layer.unwatched), set()
            layer.is_touched = not layer.is_watchable
        try:
            while pending and layer.is_watchable:
                pending += self._watch(layer, pending.pop())
        except OSError:
            self.release(layer)

    def release(self, layer: WatchedLayer) -> None:
        """Stop watching a layer for good. Blocks."""
        with self._lock:
            layer.is_touched, layer.is_watchable = True, False
        while True:
            with self._lock:
                if not layer.watches or self._inotify is None:
                    return
                del self._places[number := layer.watches.pop()]
                self._inotify.remove(number)
                if not self._places:
                    self._inotify.close()
                    self._inotify = None

    def _watch(self, layer: WatchedLayer, path: str) -> list[str]:
        """Watch one directory, and return the directories in it."""
        try:
            for top in reversed(layer.tops):
                with _opened(top, path) as fd:
                    self._add(layer, path, fd)
            with _opened(layer.tops[0], path) as fd, os.scandir(fd) as entries:
                return [f"{path}/{e.name}" for e in entries if e.is_dir(follow_symlinks=False)]
        except OSError as error:
            if error.errno not in _GONE:
                raise
            return []  # It has been moved or deleted, which makes an event in its parent.

    def _add(self, layer: WatchedLayer, path: str, fd: int) -> None:
        with self._lock:
            if len(layer.watches) >= DIRECTORIES_MAX:
                raise OSError(errno.ENOSPC, "the layer has too many directories")
            self._inotify = self._inotify or inotify.Inotify()
            layer.watches.add(number := self._inotify.add(fd, _MASK))
            self._places[number] = layer, path

    def _read_events(self) -> None:
        for _ in range(READS_MAX):
            if self._inotify is None or not (events := self._inotify.read()):
                return
            for event in events:
                self._note(event)
        self._doubt_all()

    def _note(self, event: inotify.Event) -> None:
        if event.mask & inotify.OVERFLOW:
            self._doubt_all()
        elif (place := self._places.get(event.watch)) is not None:
            layer, path = place
            if event.mask & inotify.IGNORED:
                layer.watches.discard(event.watch)
                del self._places[event.watch]
            elif event.mask != inotify.OPEN | inotify.ISDIR:
                layer.is_touched = True
            if event.mask & inotify.ISDIR and event.mask & _APPEARS:
                layer.unwatched.add(f"{path}/{os.fsdecode(event.name)}")
                if len(layer.unwatched) > DIRECTORIES_MAX:
                    layer.unwatched = {"."}

    def _doubt_all(self) -> None:
        for layer in {layer for layer, _ in self._places.values()}:
            layer.is_touched, layer.unwatched = True, {"."}


@contextmanager
def _opened(top: Path, path: str) -> Iterator[int]:
    """Open a directory of a container's files without following a link."""
    with rootfs.opened(top) as top_fd:
        fd = syscalls.open_beneath(top_fd, path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield fd
    finally:
        os.close(fd)
