"""Checks whether a container has changed a file of its overlay, without reading the whole layer."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator
from dataclasses import dataclass

from hostd.fs.rootfs import RootFS
from hostd.fs.saving.file_reader import O_DIRECTORY, begins_with, node_of, status_of
from hostd.fs.saving.merging import content_key
from hostd.fs.saving.overlay import METACOPY, ROOT_ORIGIN, LowerLayers, Origin
from hostd.fs.saving.small_files import O_FILE, has_writer
from hostd.fs.saving.stat_cache import UNKNOWN, stamp_of
from hostd.fs.tree import Node, split


@dataclass(frozen=True, slots=True)
class LocalFile:
    """A name in an overlay, held by the descriptors of its directory. Its methods block."""

    name: bytes
    parent: int
    upper_parent: int | None
    """The same directory in the writable layer, if it is there."""
    parent_origin: Origin

    def holds(self, node: Node | None, lower: LowerLayers, stamp: int = UNKNOWN) -> bool:
        """Return whether the name has the content of a node, or is free if that is None.

        Args:
            stamp: the file's stamp when it was saved as that node. It spares hashing the file.
        """
        status = status_of(self.parent, self.name)
        if status is None or node is None:
            return status is None and node is None
        if stat.S_IFMT(status.st_mode) != stat.S_IFMT(node.mode):
            return False
        if stat.S_ISLNK(node.mode):
            return os.readlink(self.name, dir_fd=self.parent) == node.target
        if not stat.S_ISREG(node.mode) or status.st_size != node.size:
            return not stat.S_ISREG(node.mode)
        with self._in_upper() as fd:
            if fd is None:
                data = lower.node(self.parent_origin.child(self.name))
            elif METACOPY in (xattrs := os.listxattr(fd)):
                data = lower.content(self.parent_origin.of_entry(self.name, fd, xattrs), node.size)
            else:
                return stamp_of(os.fstat(fd)) == stamp or begins_with(fd, node)
        return content_key(data) == content_key(node)

    def is_untouched(self, node: Node) -> bool:
        """Return whether the name has a node's type, size and time, and nobody may write to it."""
        return not self.is_open_for_writing() and self.has_size_and_time(node)

    def has_size_and_time(self, node: Node) -> bool:
        """Return whether the name has a node's type, size and time."""
        if (status := status_of(self.parent, self.name)) is None:
            return False
        if stat.S_IFMT(status.st_mode) != stat.S_IFMT(node.mode):
            return False
        return node.is_dir or (status.st_size, node_of(status).mtime_ns) == (
            node.size,
            node.mtime_ns,
        )

    def is_open_for_writing(self) -> bool:
        """Return whether a program has the file open or mapped for writing."""
        with self._in_upper() as fd:
            return fd is not None and has_writer(fd)

    @contextlib.contextmanager
    def pinned(self, node: Node) -> Iterator[str | None]:
        """Yield a path of the file that follows no link, or None if it is of another type."""
        fd = os.open(self.name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=self.parent)
        try:
            is_same = stat.S_IFMT(os.fstat(fd).st_mode) == stat.S_IFMT(node.mode)
            yield f"/proc/self/fd/{fd}" if is_same else None
        finally:
            os.close(fd)

    @contextlib.contextmanager
    def _in_upper(self) -> Iterator[int | None]:
        status = None if self.upper_parent is None else status_of(self.upper_parent, self.name)
        if status is None or not stat.S_ISREG(status.st_mode):
            yield None
            return
        fd = os.open(self.name, O_FILE, dir_fd=self.upper_parent)
        try:
            yield fd
        finally:
            os.close(fd)


@contextlib.contextmanager
def local_file(root: RootFS, path: bytes) -> Iterator[LocalFile]:
    """Open the directories that lead to a path, and follow no link. Raises OSError."""
    with contextlib.ExitStack() as stack:

        def opened(name: bytes, parent: int | None = None) -> int:
            stack.callback(os.close, fd := os.open(name, O_DIRECTORY, dir_fd=parent))
            return fd

        *above, last = split(path)
        parent, origin = opened(bytes(root.path)), ROOT_ORIGIN
        upper: int | None = opened(bytes(root.upper))
        for name in above:
            parent = opened(name, parent)
            if upper is not None and status_of(upper, name) is not None:
                upper = opened(name, upper)
                origin = origin.of_entry(name, upper, os.listxattr(upper))
            else:
                upper, origin = None, origin.child(name)
        yield LocalFile(last, parent, upper, origin)
