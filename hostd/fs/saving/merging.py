"""Merges a writer's changes with what others have committed since it looked. Pure.

Three trees take part: what the writer has *seen*, its *own* changes to that as a layer, and the
*newest* version. The first commit of a file wins: a change *collides*, and is left out, if the
newest version has other content there than the writer has seen. Two files are never joined. A
deleted directory takes along only what the writer has seen in it.

The exceptions are those that programs which share a disk rely on: symbolic links, caches, equal new
files, and files that were merely opened.
"""

from __future__ import annotations

import stat
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from blake3 import blake3

from hostd.fs.saving.small_files import JOURNALS
from hostd.fs.tree import Node, Tree, facts_of, whiteout
from hostd.model.conflicts import ConflictKind

CACHE_NAMES: Final = (b"__pycache__", b".cache", b"joblib")
CACHE_TAG: Final = b"CACHEDIR.TAG"
_TEMPORARY_ENDINGS: Final = (b"lock", b"lck", b"pid", b"incomplete", b"part", b"partial", b"tmp")
_SHARED_MEMORY: Final = b"-shm"
"""SQLite rebuilds the file with this ending from the log of its database."""


class Loss(NamedTuple):
    """A file that is kept outside the volume. A whiteout stands for a deletion that was refused."""

    kind: ConflictKind
    path: bytes
    node: Node
    other_mtime_ns: int
    """The time of the other writer's file, by which that writer is found."""


class Collision(NamedTuple):
    """A change that a merge has left out."""

    path: bytes
    own: Node
    seen: Node | None
    other_mtime_ns: int


def content_key(node: Node | None) -> object:
    """Return a value that is equal for two files of the same type and content."""
    return node and (
        stat.S_IFMT(node.mode),
        node.digest,
        node.inline or b"",
        node.target,
        node.rdev,
    )


def permissions_of(node: Node) -> object:
    """Return a value that is equal for two nodes of the same mode, owner and attributes."""
    return node.mode, node.uid, node.gid, node.xattrs


def files_in(node: Node, path: bytes = b"") -> Iterator[tuple[bytes, Node]]:
    """Yield a file, or all files below a directory of a layer, with their paths."""
    if node.is_dir:
        for name, child in node.children.items():
            yield from files_in(child, path + b"/" + name)
    elif not node.is_whiteout:
        yield path, node


def own_changes(seen: Node, layer: Node) -> Node | None:
    """Return what a layer really changes in a tree.

    A directory that was made anew stays opaque, and gets a whiteout for each name that it lacks.
    The time of a directory is no change by itself. All names of a hard link stay together.
    """
    names = Counter(id(node) for _, node in files_in(layer))

    def changed(old: Node | None, new: Node) -> Node | None:
        if new.is_whiteout:
            return old and new
        if not new.is_dir:
            is_same = old is not None and facts_of(old) == facts_of(new) and names[id(new)] == 1
            return None if is_same else new
        before = {} if old is None else old.children
        gone = dict.fromkeys(before if new.opaque else (), whiteout())
        children = {
            name: change
            for name, node in (gone | new.children).items()
            if (change := changed(before.get(name), node)) is not None
        }
        if old is not None and not children and permissions_of(old) == permissions_of(new):
            return None
        return new.replace(children=children)

    return changed(seen, layer)


def touched_part(seen: Node, own: Node) -> Node:
    """Return as much of a tree as a merge of these changes looks at, in memory."""
    if not seen.is_dir:
        return seen
    names = own.children if own.is_dir else dict.fromkeys(seen.children, own)
    found = ((name, seen.children.get(name)) for name in names)
    return seen.replace(
        children={name: touched_part(node, names[name]) for name, node in found if node}
    )


def shrunk_files(before: Tree, layer: Node) -> list[tuple[bytes, Node]]:
    """Return the files of a tree that a layer replaces with smaller ones, with their paths."""
    found = []
    for path, new in files_in(layer):
        old = before.lookup(path) if stat.S_ISREG(new.mode) else None
        if old is not None and stat.S_ISREG(old.mode) and new.size < old.size:
            found.append((path, old))
    return found


def write_key(path: bytes, node: Node) -> bytes:
    """Return eight bytes that stand for one write of a file, or for its deletion."""
    facts = None if node.is_whiteout else (node.mtime_ns, content_key(node))
    return blake3(repr((path, facts)).encode()).digest(8)


def changes_in(layer: Node, path: bytes = b"") -> Iterator[tuple[bytes, Node]]:
    """Yield the files and the whiteouts of a layer, with their paths."""
    if layer.is_dir:
        for name, child in layer.children.items():
            yield from changes_in(child, path + b"/" + name)
    else:
        yield path, layer


class _Place(NamedTuple):
    path: bytes
    is_cache: bool

    def child(self, name: bytes) -> _Place:
        return _Place(self.path + b"/" + name, self.is_cache)

    @property
    def is_temporary(self) -> bool:
        """Whether the name is that of a lock, or of a file that is about to get its real name."""
        return self.path.rpartition(b"/")[2].rpartition(b".")[2].lower() in _TEMPORARY_ENDINGS


@dataclass
class Merge:
    """An edit of a volume's newest version, which also records what it has left out."""

    own: Node
    """The result of ``own_changes``."""
    seen: Node
    offered: Collection[bytes] = frozenset()
    """The ``write_key`` of each change that earlier commits of the writer may have made unknown to
    it, because their answers were lost. Such a change is no other writer's."""
    is_cache: bool = False
    """The whole volume is mounted as a cache."""
    is_same_index: Callable[[Node | None, Node | None], bool] = lambda *_: False
    """Returns whether two copies of git's index stage the same content."""
    collisions: list[Collision] = field(default_factory=list)
    spared: list[bytes] = field(default_factory=list)
    """The paths of others' new files that have stayed in a deleted directory."""

    def __call__(self, newest: Tree) -> Node:
        """Return the layer to put over the newest version. Each call starts afresh."""
        self.collisions, self.spared = [], []
        top = _Place(b"", self.is_cache)
        return self._directory(self.own, self.seen, newest.root, top) or self.own

    def losses(self, *, is_decided: bool) -> list[Loss]:
        """Return the files to keep of the collisions. A deletion counts only once it is decided."""
        kind: ConflictKind = "collided" if is_decided else "undecided"
        found: list[Loss] = []
        for path, own, _, other_ns in self.collisions:
            files = [Loss(kind, *each, other_ns) for each in files_in(own, path)]
            found += files or [Loss("not_deleted", path, whiteout(), other_ns)] * is_decided
        return found

    def _entry(self, own: Node, seen: Node | None, newest: Node | None, at: _Place) -> Node | None:
        if own.is_whiteout:
            return newest and self._removal(seen, newest, at)
        if not own.is_dir:
            return self._file(own, seen, newest, at)
        if newest is None or newest.is_dir:
            return self._directory(own, seen, newest, at)
        layer = self._directory(own, seen, None, at)
        if layer is None or self._is_known(newest, seen, at.path):
            return layer
        if not at.is_cache:
            self._collide(layer, seen, newest, at)
        return None

    def _directory(
        self, own: Node, seen: Node | None, newest: Node | None, at: _Place
    ) -> Node | None:
        before, now = seen.children if seen else {}, newest.children if newest else {}
        at, children = _inside(at, own, seen, newest), {}
        for name, node in own.children.items():
            old, inner = before.get(name), at.child(name)
            if not at.is_cache and (other := self._database_part(inner, node, before, now)):
                self._collide(node, old, other, inner)
            elif (merged := self._entry(node, old, now.get(name), inner)) is not None:
                children[name] = merged
        if seen is not None and seen.is_dir:
            if newest is None and not children:
                return None
            if newest is not None and permissions_of(own) == permissions_of(seen):
                mtime_ns = own.mtime_ns if children else newest.mtime_ns
                return newest.replace(children=children, mtime_ns=mtime_ns)
        return own.replace(children=children, opaque=False)

    def _database_part(
        self, at: _Place, own: Node, before: dict[bytes, Node], now: dict[bytes, Node]
    ) -> Node | None:
        """Return another writer's newer part of the SQLite database to which a change belongs.

        One writer's journal beside another writer's database would corrupt that database.
        """
        above, _, name = at.path.rpartition(b"/")
        is_journal, old = name.endswith(JOURNALS), before.get(name)
        if own.is_dir or (old is None and not is_journal) or content_key(own) == content_key(old):
            return None
        if not (own.size or (old is not None and old.size)):
            return None
        database = name.rpartition(b"-")[0] if is_journal else name
        for part in (database, *(database + each for each in JOURNALS)):
            node = None if part == name else now.get(part)
            if (
                node
                and node.size
                and not self._is_known(node, before.get(part), above + b"/" + part)
            ):
                return node
        return None

    def _file(self, own: Node, seen: Node | None, newest: Node | None, at: _Place) -> Node | None:
        is_index = at.path.endswith(b"/index") and b".git/" in at.path
        if self._is_known(newest, seen, at.path):
            return own
        if is_index and any(self.is_same_index(each, seen) for each in (own, newest)):
            return None if self.is_same_index(own, seen) else own
        if content_key(own) == content_key(seen) and not _is_rewritten(own, seen, newest, at):
            return None
        is_link = stat.S_ISLNK(own.mode) and (newest is None or stat.S_ISLNK(newest.mode))
        is_exempt = at.is_cache or is_link or at.path.endswith(_SHARED_MEMORY)
        was_empty = seen is None or _is_empty(seen)
        if newest is None:
            if is_exempt or was_empty or at.is_temporary:
                return own
        elif is_exempt:
            return own if own.mtime_ns >= newest.mtime_ns and not newest.is_dir else None
        elif was_empty or at.is_temporary:
            # A lock file is created or truncated by whoever opens it, which says nothing.
            if _is_empty(newest):
                return own
            if _is_empty(own) and not newest.is_dir:
                return None
            # Two writers that change a file alike may have counted from the same number.
            if seen is None and content_key(own) == content_key(newest):
                return None
        self._collide(own, seen, newest, at)
        return None

    def _removal(self, seen: Node | None, newest: Node, at: _Place) -> Node | None:
        """Return the layer that deletes a file or directory as far as the writer has seen it."""
        if seen is not None and seen.is_dir and newest.is_dir:
            at, before = _inside(at, seen, newest), dict(seen.children.items())
            found = {
                name: self._removal(before.get(name), node, at.child(name))
                for name, node in newest.children.items()
            }
            if all(each is not None and each.is_whiteout for each in found.values()):
                return whiteout()
            return newest.replace(children={name: each for name, each in found.items() if each})
        if not newest.is_dir and self._is_known(newest, seen, at.path):
            return whiteout()
        if seen is None or seen.is_dir or newest.is_dir:
            self.spared += (each for each, _ in files_in(newest, at.path) if not at.is_cache)
            return None
        is_link = stat.S_ISLNK(seen.mode) and stat.S_ISLNK(newest.mode)
        is_scratch = at.is_temporary or _is_empty(seen) or at.path.endswith(_SHARED_MEMORY)
        if not (at.is_cache or is_link or is_scratch):
            self._collide(whiteout(), seen, newest, at)
        return None

    def _is_known(self, newest: Node | None, seen: Node | None, path: bytes) -> bool:
        """Return whether all that the newest version has at a path is seen, or the writer's own."""
        if newest is None:
            return seen is None or seen.is_dir or self._has_offered_deletion(path)
        if newest.is_dir:
            before = seen.children if seen else {}
            return all(
                self._is_known(node, before.get(name), path + b"/" + name)
                for name, node in newest.children.items()
            )
        if content_key(newest) == content_key(seen):
            return True
        return bool(self.offered) and write_key(path, newest) in self.offered

    def _has_offered_deletion(self, path: bytes) -> bool:
        while path and self.offered:
            if write_key(path, whiteout()) in self.offered:
                return True
            path = path.rpartition(b"/")[0]
        return False

    def _collide(self, own: Node, seen: Node | None, newest: Node | None, at: _Place) -> None:
        times = () if newest is None else (node.mtime_ns for _, node in files_in(newest))
        self.collisions.append(Collision(at.path, own, seen, max(times, default=0)))


def _inside(at: _Place, *directories: Node | None) -> _Place:
    """Return the place of a directory, with whether its files belong to a cache."""
    is_cache = (
        at.is_cache
        or at.path.rpartition(b"/")[2] in CACHE_NAMES
        or any(
            (tag := each.children.get(CACHE_TAG)) is not None and not tag.is_whiteout
            for each in directories
            if each is not None
        )
    )
    return _Place(at.path, is_cache)


def _is_empty(node: Node) -> bool:
    return stat.S_ISREG(node.mode) and not node.size


def _is_rewritten(own: Node, seen: Node | None, newest: Node | None, at: _Place) -> bool:
    """Return whether a file whose content is as the writer has seen it counts as written.

    A small one does, such as a status that is set back, unless the other writer came later. A large
    one gets a new time when a program merely opens it for writing, from the overlay or from HDF5.
    """
    if seen is None or own.digest is not None or own.mtime_ns == seen.mtime_ns:
        return False
    return newest is None or (own.mtime_ns > newest.mtime_ns and not at.is_temporary)
