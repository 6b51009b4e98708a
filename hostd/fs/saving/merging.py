"""Merges a writer's changes with what others have committed since it looked. Pure.

Three trees take part: what the writer has *seen*, its *own* changes to that as a layer, and the
*newest* version. The last writer of a file wins, and two files are never joined. A deleted
directory takes along only what the writer has seen in it.
"""

from __future__ import annotations

import stat
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from hostd.fs.tree import Node, Tree, facts_of, whiteout
from hostd.model.conflicts import ConflictKind


class Loss(NamedTuple):
    """A file that the merged version lacks, although nobody who had seen it has changed it."""

    kind: ConflictKind
    path: bytes
    node: Node
    other_mtime_ns: int
    """The time of the other writer's file, by which that writer is found."""
    seen: Node | None = None
    """What the committing writer had at this path before its change."""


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


@dataclass
class Merge:
    """An edit of a volume's newest version, which also records what that edit has cost."""

    own: Node
    """The result of ``own_changes``."""
    seen: Node
    written_at_ns: int | None = None
    """The time of changes that are committed late. They replace nothing that is newer."""
    trusts_times: bool = True
    """A new time shows a write, even of the same content. That does not hold in an overlay with
    ``metacopy``, where merely opening a file for writing can change its time."""
    is_late: bool = False
    """The changes yield to all that the writer has not seen, whatever the files' times say."""
    at_stop: Tree | None = None
    """The volume when the writer was ordered to stop. Late changes yield only to what differs."""
    losses: list[Loss] = field(default_factory=list)
    spared: list[bytes] = field(default_factory=list)
    """The paths of others' files that have stayed in a deleted directory."""

    def __call__(self, newest: Tree) -> Node:
        """Return the layer to put over the newest version. Each call starts afresh."""
        self.losses, self.spared = [], []
        return self._directory(self.own, self.seen, newest.root, b"") or self.own

    def _entry(self, own: Node, seen: Node | None, newest: Node | None, path: bytes) -> Node | None:
        if own.is_dir and (newest is None or newest.is_dir):
            return self._directory(own, seen, newest, path)
        if own.is_whiteout and (newest is None or seen is None or newest.is_dir or seen.is_dir):
            return newest and self._removal(seen, newest, path)
        has_same_content = not own.is_dir and content_key(own) == content_key(seen)
        is_unwritten = has_same_content and (not self.trusts_times or _is_same_write(own, seen))
        if is_unwritten and not _is_same_write(seen, newest):
            return None  # Only its attributes have changed, and those of an outdated file.
        if has_same_content and own.size and newest and content_key(newest) != content_key(own):
            # A program that opens a file for writing may write the same bytes back, as HDF5 does.
            if own.mtime_ns > newest.mtime_ns:
                self.losses.append(Loss("late", path, own, newest.mtime_ns))
            return None
        if newest is not None and own.is_dir:
            layer = self._directory(own, seen, None, path)
            return layer and self._replacement(layer, seen, newest, path)
        if newest is None and seen is not None and not seen.is_dir and self._yields(None, path):
            self.losses.append(Loss("late", path, own, 0))  # Another writer has deleted it.
            return None
        return own if newest is None else self._replacement(own, seen, newest, path)

    def _directory(
        self, own: Node, seen: Node | None, newest: Node | None, path: bytes
    ) -> Node | None:
        before, now = seen.children if seen else {}, newest.children if newest else {}
        children = {}
        for name, node in own.children.items():
            there, inner = now.get(name), path + b"/" + name
            if own.opaque and node.is_whiteout:
                merged = there and self._removal(before.get(name), there, inner)
            else:
                merged = self._entry(node, before.get(name), there, inner)
            if merged is not None:
                children[name] = merged
        if seen is not None and seen.is_dir:
            if newest is None and not children:
                return None
            if newest is not None and permissions_of(own) == permissions_of(seen):
                mtime_ns = own.mtime_ns if children else newest.mtime_ns
                return newest.replace(children=children, mtime_ns=mtime_ns)
        return own.replace(children=children, opaque=False)

    def _removal(self, seen: Node | None, newest: Node, path: bytes) -> Node | None:
        """Return the layer that deletes a directory as far as the writer has seen it."""
        if seen is None or not (seen.is_dir and newest.is_dir):
            if _is_same_write(seen, newest):
                return whiteout()
            self.spared += (each for each, _ in files_in(newest, path))
            return None
        before = dict(seen.children.items())
        found = {
            name: self._removal(before.get(name), node, path + b"/" + name)
            for name, node in newest.children.items()
        }
        if all(each is not None and each.is_whiteout for each in found.values()):
            return whiteout()
        return newest.replace(children={name: each for name, each in found.items() if each})

    def _replacement(self, own: Node, seen: Node | None, newest: Node, path: bytes) -> Node | None:
        """Put a change in the place of what the newest version has, and record who loses by it."""
        yields = self._yields(newest, path)
        unseen = [
            (path + inner, node)
            for inner, node in files_in(newest)
            if self._is_unseen(node, seen and Tree(seen).lookup(inner), yields=yields)
        ]
        # Two writers that create equal files lose nothing. Two that change a file alike may have
        # counted from the same number.
        is_equal = content_key(own) == content_key(newest)
        if unseen and is_equal and yields:
            return None  # The file stays the other writer's, so the next late commit yields too.
        if not unseen or (
            is_equal and (seen is None or not own.size or _is_same_write(own, newest))
        ):
            return own
        latest_ns = max(node.mtime_ns for _, node in unseen)
        if yields or (self.written_at_ns is not None and latest_ns > self.written_at_ns):
            self.losses += (Loss("late", *each, latest_ns) for each in files_in(own, path))
            return None
        kind: ConflictKind = "deleted" if own.is_whiteout else "replaced"
        self.losses += (Loss(kind, at, node, node.mtime_ns, seen) for at, node in unseen)
        return own

    def _yields(self, newest: Node | None, path: bytes) -> bool:
        """Return whether a late change must give way to what the newest version has at a path."""
        if not self.is_late or self.at_stop is None:
            return self.is_late
        if newest is None:
            return self.at_stop.lookup(path) is not None
        files = files_in(newest, path)
        return any(not _is_same_write(node, self.at_stop.lookup(at)) for at, node in files)

    def _is_unseen(self, newest: Node, seen: Node | None, *, yields: bool) -> bool:
        if yields and self.trusts_times:
            return not _is_same_write(newest, seen)
        return content_key(newest) != content_key(seen)


def _is_same_write(one: Node | None, other: Node | None) -> bool:
    if one is None or other is None:
        return False
    return one.mtime_ns == other.mtime_ns and content_key(one) == content_key(other)
