"""Finds the copied-up files whose changes some reader of the overlay does not see.

Everything here blocks, and reads the upper directory and the indexes, never the mounted overlay.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from hostd.fs.image import ImageStore
from hostd.fs.rootfs import RootFS
from hostd.fs.saving.file_reader import begins_with
from hostd.fs.saving.overlay import METACOPY, ROOT_ORIGIN, Origin
from hostd.fs.saving.small_files import O_FILE
from hostd.fs.tree import Node, split


class _Copy(NamedTuple):
    """An open file of the upper directory that has data."""

    fd: int
    status: os.stat_result
    origin: Origin


class _Lower(NamedTuple):
    node: Node
    names: int


@dataclass(frozen=True, slots=True)
class ChangedCopies:
    """Searches one overlay. All paths are absolute within it."""

    images: ImageStore
    root: RootFS
    copy_ups: Mapping[int, frozenset[bytes]]
    """For the inode of each upper file, the paths that were mapped when it was copied up."""

    def mapped(self, *, follows_renames: bool) -> list[bytes]:
        """Return the files that were mapped at their copy-up, and have other content since.

        Args:
            follows_renames: find them also under a new name, by a walk of the upper directory.
        """
        paths = frozenset[bytes]().union(*set(self.copy_ups.values()))
        found = set(filter(self._is_outdated, paths))
        if follows_renames and (gone := set(filter(self._is_gone, paths))):
            for copy in self._copies():
                suspects = gone & self.copy_ups.get(copy.status.st_ino, frozenset())
                found.update(path for path in suspects if self._is_changed_copy_of(copy, path))
        return sorted(found)

    def linked(self) -> list[bytes]:
        """Return the lower files with several names whose copy has other content."""
        found = []
        for copy in self._copies():
            lower = self._lower(copy.origin.path)
            if lower is None or lower.names == 1 or copy.origin.path is None:
                continue
            if copy.status.st_size != lower.node.size or not begins_with(copy.fd, lower.node):
                found.append(copy.origin.path)
        return sorted(found)

    def _is_outdated(self, path: bytes) -> bool:
        with self._opened(path) as copy:
            if copy is None or path not in self.copy_ups.get(copy.status.st_ino, ()):
                return False
            lower = self._lower(copy.origin.path)
            # A mapping still shows the right bytes of a file that has only grown.
            return lower is not None and not begins_with(copy.fd, lower.node)

    def _is_changed_copy_of(self, copy: _Copy, path: bytes) -> bool:
        if (lower := self._lower(path)) is None:
            return False
        # A renamed file keeps no record of its first name, so only its size can tell.
        is_renamed = self._lower(copy.origin.path) is None
        is_same = copy.origin.path == path or (
            is_renamed and copy.status.st_size == lower.node.size
        )
        return is_same and not begins_with(copy.fd, lower.node)

    def _is_gone(self, path: bytes) -> bool:
        """Return whether a whiteout hides a lower file, or a directory above it."""
        place = os.fsencode(self.root.upper)
        with contextlib.suppress(OSError):
            for name in split(path):
                place += b"/" + name
                if not stat.S_ISDIR(mode := os.lstat(place).st_mode):
                    return stat.S_ISCHR(mode)
        return False

    def _copies(self) -> Iterator[_Copy]:
        """Yield the upper files that were copied up. Each is open until the next is asked for."""
        upper, waiting = os.fsencode(self.root.upper), [b""]
        while waiting:
            above = waiting.pop()
            paths = []
            with contextlib.suppress(OSError), os.scandir(upper + above) as entries:
                for entry in entries:
                    if entry.is_dir(follow_symlinks=False):
                        waiting.append(above + b"/" + entry.name)
                    elif entry.inode() in self.copy_ups:
                        paths.append(above + b"/" + entry.name)
            for path in paths:
                with self._opened(path) as copy:
                    if copy is not None:
                        yield copy

    @contextlib.contextmanager
    def _opened(self, path: bytes) -> Iterator[_Copy | None]:
        with contextlib.ExitStack() as stack:
            try:
                copy = self._open(path, stack)
            except OSError:  # The file was not copied up, or the container has just removed it.
                copy = None
            yield copy

    def _open(self, path: bytes, stack: contextlib.ExitStack) -> _Copy | None:
        """The names are a container's, so no link is followed and no device is opened."""
        fd, origin = os.open(self.root.upper, O_FILE), ROOT_ORIGIN
        stack.callback(os.close, fd)
        for name in split(path):
            pinned = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=fd)
            stack.callback(os.close, pinned)
            if stat.S_IFMT(os.fstat(pinned).st_mode) not in (stat.S_IFDIR, stat.S_IFREG):
                return None
            fd = os.open(f"/proc/self/fd/{pinned}", os.O_RDONLY | os.O_NONBLOCK)
            stack.callback(os.close, fd)
            origin = origin.of_entry(name, fd, os.listxattr(fd))
        status = os.fstat(fd)
        has_data = stat.S_ISREG(status.st_mode) and METACOPY not in os.listxattr(fd)
        return _Copy(fd, status, origin) if has_data else None

    def _lower(self, path: bytes | None) -> _Lower | None:
        if path is None:
            return None
        for image in self.root.owned_copies or self.root.images:
            index = self.images.open_index(image)
            if (nid := index.resolve(path)) is not None:
                node = index.node(nid)
                return _Lower(node, index.stat(nid).nlink) if stat.S_ISREG(node.mode) else None
        return None
