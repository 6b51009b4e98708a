"""One pass over a directory tree, which compares it with the stat cache and reads what differs.

The walk goes by descriptors and follows no link, since the files come from containers. Without a
cache it reads everything, which is how ``fs/ingest.py`` uses it.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from functools import cached_property
from itertools import batched
from typing import Final, Protocol

from hostd.fs.saving.file_reader import (
    O_DIRECTORY,
    REPLACED,
    Found,
    OpenDirectory,
    node_of,
    status_of,
)
from hostd.fs.saving.layer_watch import LayerWatch, Named
from hostd.fs.saving.memory_account import MemoryAccount
from hostd.fs.saving.overlay import NO_ORIGIN, ROOT_ORIGIN, LowerLayers, Origin
from hostd.fs.saving.pooled_reading import PooledReading
from hostd.fs.saving.stat_cache import UNKNOWN, Checked, Listing, stamp_of
from hostd.fs.saving.stat_pass import check_in_pool
from hostd.fs.saving.updates import GONE
from hostd.fs.tree import Node, Tree, too_deep
from hostd.shared.limits import TREE_DEPTH_MAX

LISTED_AT_ONCE: Final = 10_000

Changes = tuple[Node, Listing]
"""An update of a directory, and the matching changes to its stat cache."""


class Scope:
    """The part of a tree that is saved. Paths are absolute and lead through no link."""

    def __init__(
        self,
        kept: Collection[str] = ("/",),
        dropped: Collection[str] = (),
        *,
        is_plain: bool = False,
        optional: Collection[str] = (),
        spared: Collection[str] = (),
    ) -> None:
        """Describe the part.

        Args:
            is_plain: extended attributes, devices, pipes and sockets are left out.
            optional: further directories, which are saved without their bytecode and as far as
                there is room. Kept directories within them have the usual rules.
            spared: paths below dropped directories that are saved all the same.
        """
        self._required = _prefixes(kept)
        self._optional = _prefixes(optional)
        self._kept = self._required + self._optional
        self._only: dict[bytes, set[bytes]] = {}
        """The names that are saved of each directory between a dropped and a spared path."""
        for path in map(os.fsencode, spared):
            above, name = os.path.split(path)
            while (above + b"/").startswith(_prefixes(dropped)):
                self._only.setdefault(above, set()).add(name)
                above, name = os.path.split(above)
        self.dropped = frozenset(map(os.fsencode, dropped)).difference(self._only)
        self.is_plain = is_plain

    def contains(self, directory: bytes) -> bool:
        """Return whether the files of a directory are saved."""
        return (directory + b"/").startswith(self._kept)

    def is_optional(self, path: bytes) -> bool:
        """Return whether a path lies in an optional directory, and in no kept one."""
        path += b"/"
        return path.startswith(self._optional) and not path.startswith(self._required)

    def select(self, directory: bytes, names: Iterable[bytes]) -> list[bytes]:
        """Return those names of a directory that are saved, or lead to a kept directory."""
        prefix = directory + b"/"
        if not self.contains(directory):
            names = (n for n in names if any(k.startswith(prefix + n + b"/") for k in self._kept))
        elif directory in self._only:
            names = (name for name in names if name in self._only[directory])
        elif self.is_optional(directory):
            names = (name for name in names if name != b"__pycache__")
        return [name for name in names if prefix + name not in self.dropped]


def _prefixes(directories: Collection[str]) -> tuple[bytes, ...]:
    return tuple(os.fsencode(path).rstrip(b"/") + b"/" for path in directories)


class Files(Protocol):
    """Reads what a walk finds. ``FileReader`` describes the methods."""

    lower: LowerLayers

    def read(self, directory: OpenDirectory, name: bytes) -> dict[bytes, Found]:
        """Read a regular file."""

    def special(self, directory: OpenDirectory, name: bytes, status: os.stat_result) -> Found:
        """Read a link, whiteout, device, pipe or socket."""

    def note_changed(self, directory_fd: int) -> None:
        """Learn that the entries of a directory have changed."""

    def settled_stamp(self, status: os.stat_result) -> int:
        """Return the stamp for the stat cache."""

    def xattrs(self, file: int | bytes, names: list[str]) -> dict[bytes, bytes]:
        """Return the extended attributes that are kept."""


@dataclass(kw_only=True)
class Walk:
    """Call ``run`` once. The sets of paths below are its further results."""

    files: Files
    pooled: PooledReading | None
    scope: Scope
    saved: Tree
    cache: Listing | None
    is_upper: bool
    watch: LayerWatch | None
    count_names: Callable[[int], None]
    memory: MemoryAccount
    device: int | None = None
    """If it is given, a directory on another file system counts as empty."""
    wanted: Collection[int] = ()
    """The stamps of files that are read even if they have not changed."""
    skips_deep: bool = False
    """Directories that nest too deep are left out, where otherwise they would fail the walk."""
    deep_paths: set[bytes] = field(default_factory=set)
    """The directories that were left out for their depth."""
    open_paths: set[bytes] = field(default_factory=set)
    """The files that may change without an event."""
    changing_paths: set[bytes] = field(default_factory=set)
    """The files of which no quiet copy could be made."""
    has_seen_rename: bool = False
    _checked: dict[bytes, Checked] = field(default_factory=dict)

    def run(self, top: bytes, named: Named | None) -> Changes | None:
        """Return what has changed, among the names of events if they are given."""
        if self.watch is None:
            self._checked = check_in_pool(top, self.cache)
        fd = os.open(top, O_DIRECTORY)
        try:
            return self._directory(fd, b"", NO_ORIGIN, self.cache, named)
        finally:
            os.close(fd)

    @cached_property
    def _by_inode(self) -> dict[int, tuple[bytes, Listing]]:
        listings = () if self.cache is None else self.cache.walk()
        return {listing.inode: (path, listing) for path, listing in listings}

    def _directory(
        self, fd: int, path: bytes, above: Origin, known: Listing | None, named: Named | None
    ) -> Changes | None:
        if self.watch is not None and (named is None or known is None):
            self.watch.add(fd, path)
        status = os.fstat(fd)
        if known is not None and known.stamp == stamp_of(status):
            origin, is_same = known.origin, True
        else:
            origin, is_same = self._origin(fd, path, above), False
            if known is not None and (known.inode, known.origin) != (status.st_ino, origin):
                return self._directory(fd, path, above, None, None)
        named = None if known is None else named
        is_foreign = self.device is not None and status.st_dev != self.device
        kinds = {} if is_foreign else self._candidates(fd, path, known, named, is_same=is_same)
        if is_same and not kinds:
            return None
        stamp = self.files.settled_stamp(status) if named is None or is_same else UNKNOWN
        listing = Listing(stamp, status.st_ino, origin, is_whole=known is None)
        directory, children = self._opened(fd, path, listing, known), dict[bytes, Node]()
        self._read_together(directory, kinds, listing, children)
        for name, kind in kinds.items():
            if kind == stat.S_IFDIR:
                self._subdirectory(directory, name, known, named and named[name], listing, children)
            elif name not in listing.files and name not in children:
                for each, found in self._entry(directory, name, kind).items():
                    self._note(directory, each, found, listing, children)
        listing.removed = _removed(children, known)
        if is_same and not (children or listing.files):
            return None
        if children and not is_same and self.scope.contains(path):
            self.files.note_changed(fd)
        node = self._node(directory, status, children, is_whole=known is None)
        self.memory.add_node(node)
        return node, listing

    def _origin(self, fd: int, path: bytes, above: Origin) -> Origin:
        if not self.is_upper:
            return NO_ORIGIN
        name = path.rpartition(b"/")[2]
        return above.of_entry(name, fd, os.listxattr(fd)) if path else ROOT_ORIGIN

    def _candidates(
        self, fd: int, path: bytes, known: Listing | None, named: Named | None, *, is_same: bool
    ) -> dict[bytes, int]:
        """Return the names that may have changed, with their types; 0 is any other type or none."""
        if named is not None:
            self.count_names(len(named))
            old = {} if known is None else known.files
            self.memory.add_names(sum(name not in old for name in named), beside=len(old))
            return {name: _type_of(fd, name) for name in self.scope.select(path, named)}
        kinds: dict[bytes, int] = {}
        if known is not None:
            self.count_names(len(known.files) + len(known.directories))
            # A watch tells nothing of files that were opened before it, so all are checked.
            changed = self._changed(fd, path, known) if self.watch is None else list(known.files)
            if self.wanted:
                changed += [name for name, stamp in known.files.items() if stamp in self.wanted]
            for name in changed:
                kinds[name] = _type_of(fd, name)
            for name in known.directories:
                kinds[name] = stat.S_IFDIR if is_same else _type_of(fd, name)
        if not is_same:
            old = {} if known is None else known.files
            with os.scandir(b"/proc/self/fd/%d" % fd) as entries:
                # One directory may have more entries than the daemon has memory for.
                for part in batched(entries, LISTED_AT_ONCE, strict=False):
                    new = {
                        name: _listed_type(entry)
                        for entry in part
                        if (name := entry.name) not in old and name not in kinds
                    }
                    self.count_names(len(new))
                    if len(selected := self.scope.select(path, new)) < len(new):
                        new = {name: new[name] for name in selected}
                    self.memory.add_names(len(new), beside=len(old) + len(kinds))
                    kinds |= new
        return kinds

    def _changed(self, fd: int, path: bytes, known: Listing) -> list[bytes]:
        checked = self._checked.pop(path, None)
        if checked is not None and checked.stamp == stamp_of(os.fstat(fd)):
            return checked.changed
        return known.changed_files(fd)

    def _opened(self, fd: int, path: bytes, new: Listing, known: Listing | None) -> OpenDirectory:
        """Find what was saved of a directory, under its former name if it has been renamed."""
        saved_path = path
        if known is None and new.inode in self._by_inode:
            saved_path, known = self._by_inode[new.inode]
            # A new directory may have got the inode number of a deleted one.
            if not any(_has_stamp(fd, name, stamp) for name, stamp in known.files.items()):
                saved_path, known = path, None
            self.has_seen_rename = True
        stamps = {} if known is None else known.files
        return OpenDirectory(fd, path, new.origin, stamps, self.saved, saved_path)

    def _subdirectory(
        self,
        parent: OpenDirectory,
        name: bytes,
        known: Listing | None,
        named: Named | None,
        listing: Listing,
        children: dict[bytes, Node],
    ) -> None:
        if parent.path.count(b"/") >= TREE_DEPTH_MAX:
            if not self.skips_deep:
                raise too_deep(parent.path)
            self.deep_paths.add(parent.path + b"/" + name)
            # It is noted like an open file, so that each reading finds it until it is gone.
            self._note(parent, name, Found(None, UNKNOWN, is_open=True), listing, children)
            return
        try:
            fd = os.open(name, O_DIRECTORY, dir_fd=parent.fd)
        except OSError as error:
            if error.errno not in REPLACED:
                raise
            self._note(parent, name, Found(None, UNKNOWN, is_open=True), listing, children)
            return
        try:
            inner = None if known is None else known.directories.get(name)
            changes = self._directory(fd, parent.path + b"/" + name, parent.origin, inner, named)
        finally:
            os.close(fd)
        if changes is not None:
            children[name], listing.directories[name] = changes

    def _read_together(
        self,
        directory: OpenDirectory,
        kinds: dict[bytes, int],
        listing: Listing,
        children: dict[bytes, Node],
    ) -> None:
        """Read the regular files that are quicker to read at once. The others follow one by one."""
        if self.pooled is not None and self.scope.contains(directory.path):
            regular = [name for name, kind in kinds.items() if kind == stat.S_IFREG]
            for name, found in self.pooled.read(directory, regular).items():
                self._note(directory, name, found, listing, children)

    def _entry(self, directory: OpenDirectory, name: bytes, kind: int) -> dict[bytes, Found]:
        if not self.scope.contains(directory.path):
            return {name: Found(GONE, UNKNOWN)}
        status = None if kind == stat.S_IFREG else status_of(directory.fd, name)
        if status is None or stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode):
            return self.files.read(directory, name)
        return {name: self.files.special(directory, name, status)}

    def _note(
        self,
        directory: OpenDirectory,
        name: bytes,
        found: Found,
        listing: Listing,
        children: dict[bytes, Node],
    ) -> None:
        """Enter a file in the update and in the stat cache of its directory."""
        if found.node is GONE:
            children[name] = GONE
            return
        if found.node is not None:
            self.memory.add_node(found.node)
        node = found.node or (directory.saved.get(name) if listing.is_whole else None)
        if node is not None:
            children[name] = node
        if listing.is_whole or found.stamp != directory.stamps.get(name):
            listing.files[name] = found.stamp
        if found.is_open:
            self.open_paths.add(directory.path + b"/" + name)
        if not found.is_quiet:
            self.changing_paths.add(directory.path + b"/" + name)

    def _node(
        self,
        directory: OpenDirectory,
        status: os.stat_result,
        children: dict[bytes, Node],
        *,
        is_whole: bool,
    ) -> Node:
        path, origin = directory.path, directory.origin
        if is_whole and origin.is_moved:
            children = self._from_lower(path, origin, children) | children
        hides = self.is_upper and (origin.path is None or origin.is_moved)
        return node_of(
            status,
            xattrs=self.files.xattrs(directory.fd, os.listxattr(directory.fd)),
            children=children,
            opaque=hides and self.scope.contains(path),
            implicit=not is_whole,
        )

    def _from_lower(
        self, path: bytes, origin: Origin, covered: Collection[bytes] = ()
    ) -> dict[bytes, Node]:
        """Return what a renamed directory has brought along from the lower layers."""
        if path.count(b"/") > TREE_DEPTH_MAX:
            raise too_deep(path)
        lower, children = self.files.lower, {}
        for name in self.scope.select(path, lower.names(origin).difference(covered)):
            node, inner = lower.node(origin.child(name)), path + b"/" + name
            self.memory.add_names(1)
            if node is not None and node.is_dir:
                inside = self._from_lower(inner, origin.child(name))
                children[name] = node.replace(children=inside, opaque=self.scope.contains(inner))
            elif node is not None and self.scope.contains(path):
                children[name] = node.replace()
        return children


def _removed(children: dict[bytes, Node], known: Listing | None) -> tuple[bytes, ...]:
    """Return the saved names that are gone, and take other absent names out of the update."""
    removed = []
    for name in [name for name, node in children.items() if node is GONE]:
        if known is not None and (name in known.files or name in known.directories):
            removed.append(name)
        else:
            del children[name]
    return tuple(removed)


def _has_stamp(fd: int, name: bytes, stamp: int) -> bool:
    """Return whether a file of the stat cache is still there, unchanged or being written."""
    status = status_of(fd, name)
    return status is not None and stamp in (UNKNOWN, stamp_of(status), ~stamp_of(status))


def _type_of(fd: int, name: bytes) -> int:
    return 0 if (status := status_of(fd, name)) is None else stat.S_IFMT(status.st_mode)


def _listed_type(entry: os.DirEntry[bytes]) -> int:
    if entry.is_file(follow_symlinks=False):
        return stat.S_IFREG
    return stat.S_IFDIR if entry.is_dir(follow_symlinks=False) else 0
