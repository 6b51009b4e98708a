"""Counts what an image's manifest says about its files, directory by directory."""

from __future__ import annotations

import stat
from collections.abc import Collection, Mapping
from struct import Struct
from typing import Final

from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.fs.erofs import directory_sums
from hostd.fs.erofs_format import is_file_with_blob
from hostd.fs.tree import Node, Tree
from hostd.ids import Digest

KEY_BYTES: Final = 12
"""So much of a digest is enough to count different blobs."""
_KEY: Final = Struct(f"{KEY_BYTES}s")


class Summary:
    """The sums over a root and the nodes that were added."""

    def __init__(self, root: Node) -> None:
        self.entries = self.size_bytes = 0
        self.has_xattrs = bool(root.xattrs)
        self._keys = [bytearray() for _ in range(256)]
        """The keys of the blobs, by their first byte. A set of a million would take 100 MB."""
        self.big_blobs: dict[Digest, int] = {}
        """The sizes of those that are worth fetching in pieces."""

    def add(self, nodes: Collection[Node]) -> None:
        """Count nodes that were not counted before."""
        self.entries += len(nodes)
        sizes = {}
        for each in nodes:
            if each.xattrs:
                self.has_xattrs = True
            if each.mode & 0o170000 == stat.S_IFREG:
                self.size_bytes += each.size
                if each.digest and is_file_with_blob(each):
                    sizes[each.digest] = each.size
        self._add_blobs(sizes)

    def add_blob_files(self, blobs: Collection[tuple[Digest, int]]) -> None:
        """Count files without extended attributes, given the digest and size of each."""
        self.entries += len(blobs)
        self.size_bytes += sum(size for _, size in blobs)
        self._add_blobs(dict(blobs))

    def count_once(self, further_names: Mapping[Node, int]) -> None:
        """Correct the sum of sizes for hard links, which were added once for each name."""
        self.size_bytes -= sum(
            node.size * names for node, names in further_names.items() if stat.S_ISREG(node.mode)
        )

    def count_blobs(self) -> int:
        """Return how many different blobs the files have."""
        return sum(len(set(_KEY.iter_unpack(each))) for each in self._keys)

    def _add_blobs(self, sizes: dict[Digest, int]) -> None:
        for name, size in sizes.items():
            key = bytes.fromhex(name[-2 * KEY_BYTES :])
            self._keys[key[0]] += key
            if size >= BIG_BLOB_MIN:
                self.big_blobs[name] = size


class TreeSummary(Summary):
    """The sums over a tree in memory. Directories that an earlier tree had are not read again."""

    def __init__(self, tree: Tree) -> None:
        super().__init__(tree.root)
        self.blob_sizes: dict[Digest, int] = {}
        file_sizes: dict[int, int] = {}
        directories = [tree.root]
        while directories:
            directory = directories.pop()
            sums = directory_sums(directory)
            directories += sums.subdirectories
            file_sizes.update(sums.file_sizes)
            self.blob_sizes.update(sums.blob_sizes)
            self.entries += len(directory.children)
            self.has_xattrs |= sums.has_xattrs
        self.size_bytes = sum(file_sizes.values())
        self.big_blobs = {
            name: size for name, size in self.blob_sizes.items() if size >= BIG_BLOB_MIN
        }

    def count_blobs(self) -> int:
        """Return how many different blobs the files have."""
        return len(self.blob_sizes)


class FinalSummary(Summary):
    """The results of another summary, which are small enough to be sent between processes."""

    def __init__(self, other: Summary) -> None:
        self.entries = other.entries
        self.size_bytes = other.size_bytes
        self.has_xattrs = other.has_xattrs
        self.big_blobs = other.big_blobs
        self._blobs = other.count_blobs()

    def count_blobs(self) -> int:
        """Return how many different blobs the files have."""
        return self._blobs
