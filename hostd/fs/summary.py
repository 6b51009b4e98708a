"""Counts what an image's manifest says about its files, directory by directory."""

from __future__ import annotations

import stat
from collections.abc import Collection
from typing import Final, Self

from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.fs.erofs_format import is_file_with_blob
from hostd.fs.hash_table import HashTable
from hostd.fs.tree import Node, Tree
from hostd.ids import Digest

KEY_BYTES: Final = 12
"""So much of a digest is enough to count different blobs."""


class Summary:
    """The sums over a root and the nodes that were added."""

    def __init__(self, root: Node) -> None:
        self.entries = self.size_bytes = 0
        self.has_xattrs = bool(root.xattrs)
        self._earlier_blobs = HashTable(KEY_BYTES, 0)
        self._latest_blobs: Collection[Digest] = ()
        """Those of the last ``add``. A tree that is added at once need not be packed."""
        self.big_blobs: dict[Digest, int] = {}
        """The sizes of those that are worth fetching in pieces."""

    @classmethod
    def of_tree(cls, tree: Tree) -> Self:
        """Count a tree in memory. A file with several names counts as a file only once."""
        nodes, stack = list[Node](), [tree.root]
        while stack:
            children = stack.pop().children.values()
            nodes += children
            stack += (each for each in children if each.mode & 0o170000 == stat.S_IFDIR)
        summary = cls(tree.root)
        summary.add({id(each): each for each in nodes}.values())
        summary.entries = len(nodes)
        return summary

    def add(self, nodes: Collection[Node]) -> None:
        """Count nodes that were not counted before."""
        self.entries += len(nodes)
        self._pack_latest_blobs()
        sizes = {}
        for each in nodes:
            if each.xattrs:
                self.has_xattrs = True
            if each.mode & 0o170000 == stat.S_IFREG:
                self.size_bytes += each.size
                if each.digest and is_file_with_blob(each):
                    sizes[each.digest] = each.size
        self._latest_blobs = sizes
        self.big_blobs.update((name, size) for name, size in sizes.items() if size >= BIG_BLOB_MIN)

    def count_blobs(self) -> int:
        """Return how many different blobs the files have."""
        if len(self._earlier_blobs):
            self._pack_latest_blobs()
        return len(self._earlier_blobs) + len(self._latest_blobs)

    def _pack_latest_blobs(self) -> None:
        names, self._latest_blobs = self._latest_blobs, ()
        self._earlier_blobs.update((bytes.fromhex(name[-2 * KEY_BYTES :]), b"") for name in names)
