"""Compares two trees in memory, and cuts patches out of a tree. Pure.

A subtree that both trees share is not entered, so a comparison costs what has changed.
"""

from __future__ import annotations

import stat
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from hostd.fs.tree import Node, facts_of

Path = tuple[bytes, ...]
"""The names on the way from the root."""
Entry = tuple[Path, Node]
HardLinks = Mapping[Path, frozenset[Path]]
"""All names of a file that has several, by each of these names."""


@dataclass(slots=True)
class TreeChanges:
    """What distinguishes a tree from an earlier one."""

    removed: list[Entry] = field(default_factory=list)
    """The earlier nodes whose content is gone or replaced, each with all that lies below it."""
    added: list[Entry] = field(default_factory=list)
    """The new nodes and the replacements, each with all that lies below it."""
    touched: list[Entry] = field(default_factory=list)
    """The nodes that have only got another time, mode or owner."""
    equal: list[Entry] = field(default_factory=list)
    """The files that look the same, but are other nodes. They may have gained or lost a name."""

    def changed(self) -> Iterator[Entry]:
        """Yield every node that a patch must hold."""
        yield from self.touched
        yield from entries_of(self.added)

    def keeps_hard_links(self, earlier: HardLinks) -> bool:
        """Return whether no hard link is new, split or changed, apart from removed ones."""
        names = defaultdict[int, list[Path]](list)
        for path, node in self.changed():
            if path in earlier or id(node) in names:
                return False
            names[id(node)].append(path)
        changed = set(names)
        for path, node in self.equal:
            names[id(node)].append(path)
        return all(
            (len(paths) == 1 and paths[0] not in earlier)
            or (key not in changed and earlier.get(paths[0]) == frozenset(paths))
            for key, paths in names.items()
        )


def compare(earlier: Node, root: Node) -> TreeChanges:
    """Return the changes that lead from one root directory to another."""
    changes = TreeChanges()
    pending: list[tuple[Path, Node, Node]] = [((), earlier, root)]
    while pending:
        path, old, new = pending.pop()
        is_same = facts_of(old) == facts_of(new)
        if not is_same and _content_of(old) != _content_of(new):
            changes.removed.append((path, old))
            changes.added.append((path, new))
            continue
        if not is_same:
            changes.touched.append((path, new))
        elif not new.is_dir:
            changes.equal.append((path, new))
        if old.children == new.children:  # Nodes are equal only if they are the same object.
            continue
        for name, child in new.children.items():
            before = old.children.get(name)
            if before is None:
                changes.added.append(((*path, name), child))
            elif before is not child:
                pending.append(((*path, name), before, child))
        gone = old.children.keys() - new.children.keys()
        changes.removed += (((*path, name), old.children[name]) for name in gone)
    return changes


def _content_of(node: Node) -> tuple[object, ...]:
    return stat.S_IFMT(node.mode), node.xattrs, node.target, node.digest, node.inline, node.rdev


def entries_of(tops: Iterable[Entry]) -> Iterator[Entry]:
    """Yield some nodes and all that lies below them."""
    pending = list(tops)
    while pending:
        path, node = entry = pending.pop()
        yield entry
        if node.children:
            pending += [((*path, name), child) for name, child in node.children.items()]


def hard_links_of(root: Node) -> HardLinks:
    """Return the hard links of a tree."""
    counts = Counter[Node]()
    directories: list[Entry] = [((), root)]
    for path, node in directories:
        counts.update(node.children.values())
        directories += [((*path, name), e) for name, e in node.children.items() if e.children]
    names: dict[Node, list[Path]] = {node: [] for node, count in counts.items() if count > 1}
    for path, node in directories:
        if not names.keys().isdisjoint(node.children.values()):
            for name, child in node.children.items():
                if child in names:
                    names[child].append((*path, name))
    return {path: group for group in map(frozenset, names.values()) for path in group}


def node_at(root: Node, path: Path) -> Node | None:
    """Return the node at a path, without following links."""
    node = root
    for name in path:
        if (child := node.children.get(name)) is None:
            return None
        node = child
    return node


def selection(root: Node, paths: Iterable[Path]) -> Node:
    """Return a patch with only these nodes of a tree, and the directories on the way to them."""
    top = root.replace(children={}, packed=None)
    for path in sorted(paths):
        source, target = root, top
        for name in path:
            source = source.children[name]
            if name not in target.children:
                is_dir = source.is_dir
                target.children[name] = (
                    source.replace(children={}, packed=None) if is_dir else source
                )
            target = target.children[name]
    return top


def without(root: Node, paths: Iterable[Path]) -> Node:
    """Return a tree or patch without some of its nodes. It is the same object if it has none."""
    copies: dict[Path, Node] = {}
    for path in paths:
        if node_at(copies.get((), root), path) is None:
            continue
        parent = copies[()] = copies.get(()) or root.replace(children=dict(root.children))
        for depth, name in enumerate(path[:-1], 1):
            if path[:depth] not in copies:
                child = parent.children[name]
                copies[path[:depth]] = child.replace(children=dict(child.children))
                parent.children[name] = copies[path[:depth]]
            parent = copies[path[:depth]]
        del parent.children[path[-1]]
    return copies.get((), root)
