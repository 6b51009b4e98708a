"""Reads the writable layer of a running container again and again, at the cost of what changed.

A small layer is walked whole each time. A large one is watched (inotify(7)), and only the names
that events have named are read. Writes through a mapping make no event, so opening a file names
it, and it stays named while anybody has it open for writing. When events were lost, or cannot be
had, the layer is walked whole.

A reading is an *update*: a layer in which implicit directories hold only some of their names, and
``GONE`` stands for a name that is not there.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Final

from hostd.fs.batch import Batch
from hostd.fs.cas import CAS
from hostd.fs.erofs_format import INLINE_MAX
from hostd.fs.ingest import UpperWalk, file_xattrs
from hostd.fs.layer_watch import LayerWatch, Named, name_in
from hostd.fs.linking import Linker, has_writer
from hostd.fs.ownership import restore_owners
from hostd.fs.shedding import spare_dropped
from hostd.fs.tree import Node, Tree, whiteout
from hostd.fs.volumes import SETTLED_NS, changes_between

GONE: Final = Node(mode=0)
WATCH_FROM: Final = 200
"""Names in a layer."""
_VANISHED: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)

_Key = tuple[int, int, int, int]
"""Inode, size, time of the content and of the attributes."""


class LayerReader:
    """Of one layer. Blocking; not for several threads at once."""

    def __init__(
        self,
        upper: Path,
        cas: CAS,
        below: Callable[[bytes], Node | None],
        *,
        is_owned: bool = False,
        root: Path | None = None,
    ) -> None:
        """Prepare to read.

        Args:
            below: gives what lies at a path under the layer.
            is_owned: as for ``apply_upper``.
            root: where the overlay is mounted. Without it the last reading copies, too.
        """
        self.linker = Linker(root or upper, upper, cas)
        self._is_owned = is_owned
        self.names_read = 0
        """By the last reading."""
        self.upper = os.fsencode(upper)
        self.below = below
        self.known: dict[_Key, Node] = {}
        self.watch: LayerWatch | None = None
        self.busy: set[bytes] = set()
        """Paths of files that may change without an event."""
        self._is_large = self._is_last = False
        self._untold: Named | None = None
        """What the last reading was about, until that is told; None: everything."""

    def read(self, told: Node, *, now_ns: int) -> Node:
        """An update of the layer as it was told; its blobs are on disk when this returns.

        Raises:
            StorageFullError: no space is left.
        """
        named = None
        if self.watch is not None:
            named = self._untold = self.watch.take(self._untold)
        for path in self.busy if named is not None else ():
            name_in(named, path)
        try:
            return self._read(told, named, now_ns)
        except _HardLink:
            self._untold = None
            return self._read(told, None, now_ns)

    def _read(self, told: Node, named: Named | None, now_ns: int) -> Node:
        with self.linker.reading() as batch:
            walk = _LiveWalk(self, batch, Tree(told), named, now_ns)
            walk.start(self.upper)
        if self._is_owned:
            restore_owners(walk.root, self.below)
        self.names_read, self.busy = walk.names, walk.busy
        return spare_dropped(Path(os.fsdecode(self.upper)), walk.root, told)

    def confirm(self) -> None:
        """The last reading is told."""
        self._untold = None if self.watch is None else {}

    def finish(self) -> None:
        """Read everything anew from now on, link instead of copying, and let go of the watch."""
        self.linker.finish()
        if self.watch is not None:
            self.watch.close()
        self.watch, self.known, self._untold, self._is_last = None, {}, None, True

    def note_size(self, names: int) -> bool:
        """Whether a layer that has so many names is watched from this moment on."""
        if names < WATCH_FROM or self._is_large or self._is_last:
            return False
        self._is_large = True
        self.watch = LayerWatch.open()
        return self.watch is not None


class _HardLink(Exception):
    """A file has got another name; no event tells which ones it had."""


class _LiveWalk(UpperWalk):
    """Reads files that others may be writing: until the end it stores copies of them."""

    def __init__(
        self, reader: LayerReader, batch: Batch, told: Tree, named: Named | None, now_ns: int
    ) -> None:
        super().__init__(batch)
        self.names = 0
        self.busy: set[bytes] = set()
        self._reader = reader
        self._told = told
        self._named = named
        """Of the directory that is being read."""
        self._is_whole = named is None
        self._now_ns = now_ns

    def start(self, path: bytes) -> None:
        try:
            super().start(path)
        except _Watched:
            self.names = 0
            super().start(path)
        if self._named is not None:
            self.root = self.root.replace(implicit=True)

    def names_in(self, fd: int, path: bytes) -> list[tuple[bytes, int]]:
        if self._named is None:
            if self._reader.watch is not None:
                self._reader.watch.add(fd, path)
            found = super().names_in(fd, path)
        else:
            found = [(name, _kind(fd, name)) for name in self._named]
        self.names += len(found)
        if self._reader.note_size(self.names):
            raise _Watched
        return found

    def _entry(
        self, parent: int, name: bytes, kind: int, real: bytes, path: bytes, depth: int
    ) -> Node | None:
        named = self._named
        told = self._told.lookup(path) if named is not None else None
        is_on_way = named is not None and told is not None and told.is_dir and kind == stat.S_IFDIR
        self._named = inside = named[name] if named is not None and is_on_way else None
        try:
            node = super()._entry(parent, name, kind, real, path, depth)
        except OSError as error:
            if error.errno not in _VANISHED:
                raise
            if os.path.lexists(real + b"/" + name):  # It is being replaced: the next time.
                self.busy.add(path)
                return self._told.lookup(path)
            return None if named is None else GONE
        finally:
            self._named = named
        return node if node is None or inside is None else node.replace(implicit=True)

    def regular(self, fd: int, status: os.stat_result, real: bytes) -> Node:
        reader, path = self._reader, real.removeprefix(self._reader.upper)
        if reader.watch is not None:
            if status.st_nlink > 1 and not self._is_whole and path not in reader.busy:
                raise _HardLink
            reader.watch.skip_opening(path)
            if status.st_nlink > 1 or has_writer(fd):
                self.busy.add(path)
            status = os.fstat(fd)
        key = (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        node = reader.known.get(key)
        if node is not None:
            return node
        names = os.listxattr(fd)
        node = Node(
            mode=status.st_mode,
            uid=status.st_uid,
            gid=status.st_gid,
            mtime_ns=status.st_mtime_ns,
            xattrs=file_xattrs(fd, names) if names else {},
        )
        data = os.read(fd, INLINE_MAX + 1)
        if len(data) <= INLINE_MAX:
            node = node.replace(inline=data, size=len(data))
        else:
            before = self._told.lookup(path) or reader.below(path)
            node = reader.linker.stored(
                node, fd, path, self.batch, before=before, has_xattrs=bool(names)
            )
        if status.st_ctime_ns < self._now_ns - SETTLED_NS:
            reader.known[key] = node
        return node


class _Watched(Exception):
    """The layer has turned out large, and has a watch now: the walk begins again."""


def _kind(fd: int, name: bytes) -> int:
    with contextlib.suppress(FileNotFoundError):
        kind = stat.S_IFMT(os.stat(name, dir_fd=fd, follow_symlinks=False).st_mode)
        return kind if kind in (stat.S_IFREG, stat.S_IFDIR) else 0
    return 0


def changes_of(told: Node | None, update: Node) -> Node | None:
    """What an update has that was not told, as a layer; None: nothing."""
    if update.mode == GONE.mode:
        # What lay in the layer only leaves no mark there when it is deleted.
        return None if told is None or told.is_whiteout else whiteout()
    if told is None or not update.implicit:
        return changes_between(told, update)
    children = {
        name: changed
        for name, node in update.children.items()
        if (changed := changes_of(told.children.get(name), node)) is not None
    }
    own = update.replace(children={}, implicit=False, opaque=False)
    if not children and changes_between(told.replace(children={}), own) is None:
        return None
    return own.replace(children=children)


def updated(told: Node, update: Node) -> Node:
    """The layer after an update; ``told`` is used up."""
    if not update.implicit:
        return update
    children = told.children
    for name, node in update.children.items():
        if node.mode == GONE.mode:
            children.pop(name, None)
        else:
            children[name] = updated(children[name], node) if node.implicit else node
    return update.replace(children=children, implicit=False)
