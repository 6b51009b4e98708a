"""Changes of a sandbox's files, as the kernel tells them (inotify(7))."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator
from typing import Literal

from hostd.agent.entry.files import Files
from hostd.errors import FileError
from hostd.model import FileEvent
from hostd.runner import inotify
from hostd.runtime import syscalls
from hostd.runtime.streams import wait_readable

DIRECTORIES_MAX = 10_000
"""Watched below one directory; the kernel's own limit is per user."""

Kind = Literal["created", "modified", "removed", "moved", "attributes", "lost"]
_KINDS: tuple[tuple[int, Kind], ...] = (
    (inotify.OVERFLOW, "lost"),
    (inotify.CREATE, "created"),
    (inotify.MODIFY | inotify.CLOSE_WRITE, "modified"),  # gVisor closes files late
    (inotify.DELETE, "removed"),
    (inotify.MOVED_FROM | inotify.MOVED_TO, "moved"),
    (inotify.ATTRIB, "attributes"),
)
_MASK = sum(bits for bits, _ in _KINDS[1:])


class _Watcher:
    """An inotify instance on directories of one root."""

    def __init__(self, files: Files, path: str, *, recursive: bool) -> None:
        self._files = files
        self._recursive = recursive
        self._paths: dict[int, str] = {}
        """Of the directories that are watched."""
        try:
            self.inotify = inotify.Inotify()
        except OSError:
            text = f"{path} cannot be watched: too many watches on this host"
            raise FileError(text, path=path) from None
        try:
            self._add(path)
        except BaseException:
            self.inotify.close()
            raise

    def _add(self, path: str) -> None:
        """Watch a directory, and those below it; blocking."""
        with self._files.entered(path) as root_fd:
            fd = syscalls.open_in_root(root_fd, path, os.O_PATH)
            try:
                number = self.inotify.add(fd, _MASK)
            finally:
                os.close(fd)
        self._paths[number] = path
        if self._recursive and len(self._paths) < DIRECTORIES_MAX:
            for entry in self._files.list(path):
                if entry.kind == "dir":
                    self._add(entry.path)

    def take(self) -> list[FileEvent]:
        """What happened since the last time; follows new directories."""
        found: list[FileEvent] = []
        for number, mask, raw_name in self.inotify.read():
            name = os.fsdecode(raw_name)
            if mask & inotify.IGNORED:  # The directory is gone, and this is its last event.
                self._paths.pop(number, None)
            kind = next((kind for bits, kind in _KINDS if mask & bits), None)
            if kind is None:
                continue
            path = os.path.join(self._paths.get(number, ""), name) if name else ""
            event = FileEvent(kind=kind, path=path or self._paths.get(number, ""))
            if event not in found[-1:]:  # One write of a large file is many events.
                found.append(event)
            if self._recursive and mask & inotify.ISDIR and kind in ("created", "moved"):
                self._follow(path)
        return found

    def _follow(self, path: str) -> None:
        try:
            self._add(path)
        except FileError:
            return  # Gone again.


async def changes(files: Files, path: str, *, recursive: bool) -> AsyncGenerator[list[FileEvent]]:
    """Changes below a directory as they happen; the first (empty) list says that it is watched.

    Raises:
        FileError: there is no such directory.
    """
    watcher = await asyncio.to_thread(_Watcher, files, path, recursive=recursive)
    try:
        yield []
        while True:
            await wait_readable([watcher.inotify.fd], None, timeout_s=None)
            events = await asyncio.to_thread(watcher.take)
            if events:
                yield events
    finally:
        watcher.inotify.close()
