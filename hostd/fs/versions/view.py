"""An index and its patches as a tree whose nodes are read when they are asked for."""

from __future__ import annotations

import stat
from collections.abc import Callable, ItemsView, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, cast

import msgspec

from hostd.fs.erofs_format import BlobFiles
from hostd.fs.index import IndexReader
from hostd.fs.tree import Node, Tree

SEARCHES_MAX: Final = 64
"""In one directory; for more names it is quicker to read all of it."""


class View:
    """For one reader and a short time: it keeps every node that was asked for by name."""

    def __init__(self, index: IndexReader, patches: Sequence[Node]) -> None:
        """``patches`` come oldest first."""
        self.index = index
        self._shared = _Shared(index)
        self.tree = Tree(_directory(self._shared, patches[::-1], index.root_nid))

    @property
    def saw_hard_link(self) -> bool:
        """Whether a file that was asked for has several names."""
        return self._shared.saw_hard_link


def unchanged_blob_files(directory: Node) -> BlobFiles | None:
    """Return ``IndexReader.blob_files`` of a view's directory, unless a patch has changed it."""
    children: object = directory.children
    return children.blob_files() if isinstance(children, _Children) else None


@dataclass(slots=True)
class _Shared:
    """What the directories of a view have in common.

    They must not refer to the view itself: that cycle would keep the index's file descriptor open
    until the garbage collector runs, and a walk over many images would use up all descriptors.
    """

    index: IndexReader
    saw_hard_link: bool = False


def _directory(view: _Shared, layers: Sequence[Node], nid: int | None) -> Node:
    """``layers`` are the same directory in the patches, newest first; ``nid`` in the index."""
    top = layers[0] if layers else view.index.node(cast(int, nid))
    children = cast(dict[bytes, Node], _Children(view, layers, nid))
    return msgspec.structs.replace(top, children=children, opaque=False)


class _Children(Mapping[bytes, Node]):
    def __init__(self, view: _Shared, layers: Sequence[Node], nid: int | None) -> None:
        self._view = view
        self._layers = layers
        self._nid = nid
        self._found: dict[bytes, Node | None] = {}

    def __getitem__(self, name: bytes) -> Node:
        if name not in self._found:
            self._found[name] = self._find(name, self._search)
        if (node := self._found[name]) is None:
            raise KeyError(name)
        return node

    def _search(self, name: bytes) -> int | None:
        if self._nid is None:
            return None
        index, is_busy = self._view.index, len(self._found) > SEARCHES_MAX
        return (index.lookup if is_busy else index.search)(self._nid, name)

    def _find(self, name: bytes, nid_of: Callable[[bytes], int | None]) -> Node | None:
        layers: list[Node] = []
        for node in (each.children[name] for each in self._layers if name in each.children):
            if layers and not node.is_dir:
                return _directory(self._view, layers, None)
            if not node.is_dir:
                return None if node.is_whiteout else node
            layers.append(node)
            if node.opaque:
                return _directory(self._view, layers, None)
        index, nid = self._view.index, nid_of(name)
        if nid is None or stat.S_ISDIR((attributes := index.stat(nid)).mode):
            return _directory(self._view, layers, nid) if layers or nid is not None else None
        if layers:
            return _directory(self._view, layers, None)
        self._view.saw_hard_link |= attributes.nlink > 1
        return index.node(nid)

    def items(self) -> ItemsView[bytes, Node]:
        """Read all children at once. The view does not keep them, so a walk needs little memory."""
        index, found = self._view.index, {}
        patched = {name for layer in self._layers for name in layer.children}
        nids = {}
        for name, nid, kind in () if self._nid is None else index.readdir(self._nid):
            if name in patched:
                nids[name] = nid
            elif kind == stat.S_IFDIR:
                found[name] = _directory(self._view, (), nid)
            else:
                found[name] = index.node(nid)
                self._view.saw_hard_link |= index.link_count(nid) > 1
        for name in patched:
            if (node := self._find(name, nids.get)) is not None:
                found[name] = node
        return found.items()

    def blob_files(self) -> BlobFiles | None:
        if self._layers or self._nid is None:
            return None
        return self._view.index.blob_files(self._nid)

    def __iter__(self) -> Iterator[bytes]:
        is_there: dict[bytes, bool] = {}
        if self._nid is not None:
            self._view.index.lookup(self._nid, b".")  # It keeps the names.
            is_there = {name: True for name, _, _ in self._view.index.readdir(self._nid)}
        for layer in reversed(self._layers):
            is_there.update((name, not node.is_whiteout) for name, node in layer.children.items())
        return (name for name, there in is_there.items() if there)

    def __len__(self) -> int:
        return sum(1 for _ in self)
