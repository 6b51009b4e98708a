"""The tree of an image that is too large to be held in memory, for passes over all of its files.

A ``View`` keeps each node that was asked for by name. This tree keeps only its hard links, and
makes every other node anew each time. So the ``id`` of any other node means nothing.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple, cast

import msgspec

from hostd.fs.index import IndexReader
from hostd.fs.tree import Node, Tree, split
from hostd.fs.versions.tree_changes import Path, hard_links_of, node_at


class LinkedTree(NamedTuple):
    """A tree or a layer, with the names of each node that has several."""

    tree: Tree
    links: Mapping[Node, frozenset[Path]]


def with_links(tree: Tree) -> LinkedTree:
    """Find the hard links of a tree in memory."""
    groups = hard_links_of(tree.root).items()
    return LinkedTree(tree, {cast(Node, node_at(tree.root, path)): names for path, names in groups})


def scanned(index: IndexReader) -> LinkedTree:
    """Return the tree of an index, whose nodes are read whenever they are needed."""
    paths = index.hard_links()
    shared = {nid: index.node(nid) for nid in paths}
    links = {shared[nid]: frozenset(tuple(split(e)) for e in names) for nid, names in paths.items()}
    return LinkedTree(Tree(_node(index, index.root_nid, shared)), links)


def _node(index: IndexReader, nid: int, shared: Mapping[int, Node]) -> Node:
    node = shared.get(nid) or index.node(nid)
    if not node.is_dir:
        return node
    return msgspec.structs.replace(node, children=_Children(index, nid, shared))


class _Children(Mapping[bytes, Node]):
    def __init__(self, index: IndexReader, nid: int, shared: Mapping[int, Node]) -> None:
        self._index = index
        self._nid = nid
        self._shared = shared

    def __getitem__(self, name: bytes) -> Node:
        if (nid := self._index.lookup(self._nid, name)) is None:
            raise KeyError(name)
        return _node(self._index, nid, self._shared)

    def __iter__(self) -> Iterator[bytes]:
        return (name for name, _, _ in self._index.readdir(self._nid))

    def __len__(self) -> int:
        return sum(1 for _ in self)
