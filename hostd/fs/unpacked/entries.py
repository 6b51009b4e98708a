"""The entries of an archive whose content is stored, and the tree that they make.

A *listing* is a file with such entries. It lets the daemon read an archive of any size in a fixed
amount of memory, and leave the tree to a process of the pool.
"""

from __future__ import annotations

import stat
import struct
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from hostd.errors import InvalidError
from hostd.fs.tree import Node, Tree, directory, place, too_deep, whiteout
from hostd.shared.file_names import quoted
from hostd.shared.limits import TREE_DEPTH_MAX

WHITEOUT: Final = b".wh."
NO_NAMES: Final = (b"", b".", b"..")
_OPAQUE: Final = b".wh..wh..opq"
_LENGTH: Final = struct.Struct("<I")


class Entry(msgspec.Struct, array_like=True, gc=False):
    """One member of an archive. Without a node and a link, it is a whiteout of an OCI layer."""

    above: bytes
    """The path of its directory as the archive writes it, without slashes at its ends."""
    name: bytes
    node: Node | None = None
    link: tuple[bytes, bytes] | None = None
    """The directory and the name of the earlier file of which this is a hard link."""


_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(Entry)


def encoded(entry: Entry) -> bytes:
    """Return an entry as it stands in a listing."""
    data = _ENCODER.encode(entry)
    return _LENGTH.pack(len(data)) + data


def read_listing(path: str) -> Iterator[Entry]:
    """Yield the entries of a listing."""
    with open(path, "rb") as file:
        while head := file.read(_LENGTH.size):
            yield _DECODER.decode(file.read(_LENGTH.unpack(head)[0]))


def too_many_names(names_max: int) -> InvalidError:
    """Return the error for an archive that has too many names."""
    return InvalidError(
        f"archive has more than {names_max:,} files and directories",
        hint="keep data in a volume, and pack its small files into archives",
        is_too_large=True,
    )


def tree_of(entries: Iterable[Entry], names_max: int) -> Tree:
    """Return the tree of an archive, which has the marks of a layer (``fs/tree.py``).

    Raises:
        InvalidError: the entries contradict each other, nest too deep, or make too many names.
            The directories that a path only leads through count too.
    """
    builder = _TreeBuilder(names_max)
    for entry in entries:
        builder.add(entry)
    return Tree(builder.root)


class _TreeBuilder:
    """A tree that grows by one entry at a time."""

    def __init__(self, names_max: int) -> None:
        self.root = directory(implicit=True)
        self._names_max = names_max
        self._names = 0
        self._directories: dict[bytes, tuple[Node, int]] = {}
        """A cache of directories and their depths. It is emptied when a directory is replaced."""

    def add(self, entry: Entry) -> None:
        if entry.node is not None:
            self._put(entry.above, entry.name, entry.node)
        elif entry.link is not None:
            self._put(entry.above, entry.name, self._linked(entry.name, *entry.link))
        else:
            self._hide(entry.above, entry.name)

    def _count_name(self) -> None:
        self._names += 1
        if self._names > self._names_max:
            raise too_many_names(self._names_max)

    def _linked(self, link: bytes, above: bytes, name: bytes) -> Node:
        node = self._directory(above)[0].children.get(name)
        if node is None or node.is_dir or node.is_whiteout:
            target = above + b"/" + name
            raise InvalidError(
                f"archive links {quoted(link)} to {quoted(target)},"
                " which is no file that came before"
            )
        return node

    def _hide(self, above: bytes, name: bytes) -> None:
        parent, _ = self._directory(above)
        if name == _OPAQUE and not parent.opaque:
            if above:
                place(self.root, above, parent.replace(opaque=True))
            else:
                self.root = parent.replace(opaque=True)
            self._directories.clear()
        elif not name.startswith(WHITEOUT * 2):
            hidden = name[len(WHITEOUT) :]
            if hidden in NO_NAMES:
                raise InvalidError(f"archive hides {quoted(hidden)}, which is no name")
            # A whiteout is about the layers below, never about this one.
            if hidden not in parent.children:
                self._count_name()
                parent.children[hidden] = whiteout()

    def _put(self, above: bytes, name: bytes, node: Node) -> None:
        if not name:
            if node.is_dir:  # This is the root itself, written as ``./``.
                self.root = node.replace(children=self.root.children, opaque=self.root.opaque)
                self._directories.clear()
            return
        parent, depth = self._directory(above)
        if node.is_dir and depth >= TREE_DEPTH_MAX:
            raise too_deep(above)
        before = parent.children.get(name)
        if before is None:
            self._count_name()
        elif before.is_dir or before.is_whiteout:
            self._directories.clear()
            if node.is_dir and before.is_dir:
                node = node.replace(children=before.children, opaque=before.opaque)
            elif node.is_dir:
                node = node.replace(opaque=True)
        parent.children[name] = node

    def _directory(self, path: bytes) -> tuple[Node, int]:
        """Return a directory, which is made if it is absent, and its depth. Links are followed."""
        if (known := self._directories.get(path)) is not None:
            return known
        names = path.split(b"/") if path else []
        if len(names) > TREE_DEPTH_MAX:
            raise too_deep(path)
        node = self.root
        for name in names:
            child = node.children.get(name)
            if child is not None and stat.S_ISLNK(child.mode):
                resolved = Tree(self.root).resolve(path)[1:]
                if resolved == path:
                    raise InvalidError(f"archive leads through {quoted(name)}, a link to itself")
                return self._directory(resolved)
            if child is None:
                self._count_name()
            if child is None or child.is_whiteout:
                child = node.children[name] = directory(implicit=True, opaque=child is not None)
            if not child.is_dir:
                raise InvalidError(f"archive has files below {quoted(name)}, which is a file")
            node = child
        self._directories[path] = node, len(names)
        return node, len(names)
