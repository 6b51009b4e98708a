"""Finds names in the version that a changing directory has at this moment. It runs in hostd-fs."""

from __future__ import annotations

import errno
import os
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
from blake3 import blake3

from hostd.fs.cas import CAS
from hostd.fs.changing import notes
from hostd.fs.index import IndexReader
from hostd.fs.ownership import Owner
from hostd.fs.tree import Node, Tree
from hostd.fs.versions.patches import PatchStore
from hostd.fs.versions.view import View

LISTINGS_MAX: Final = 4
PARSED_NAMES_MAX: Final = 50_000
InThread = Callable[[Callable[[], Any]], Awaitable[Any]]


class Listed(NamedTuple):
    """A name in a directory."""

    position: int
    """This is a hash of the name, so a listing that goes on in a newer version misses no name."""
    name: bytes
    node: Node


class _Loaded(NamedTuple):
    note: bytes
    reader: IndexReader | None
    patches: Sequence[Node]
    owner: Owner | None
    listings: dict[bytes, list[Listed]]

    def find(self, path: bytes) -> Node | None:
        tree = Tree() if self.reader is None else View(self.reader, self.patches).tree
        return tree.lookup(path)

    def shown(self, node: Node) -> Node:
        """Return a node with its owner, and without children, which would keep the index open."""
        uid, gid = self.owner or (node.uid, node.gid)
        return node.replace(children={}, uid=uid, gid=gid)

    def listed(self, path: bytes) -> list[Listed]:
        parent = self.find(path)
        return sorted(
            Listed(hash_of(name) + 1, name, self.shown(node))
            for name, node in (() if parent is None else parent.children.items())
        )


def hash_of(data: bytes) -> int:
    """Return a hash of 61 bits."""
    return int.from_bytes(blake3(data).digest(8), "big") >> 3


class Versions:
    """The versions of one directory. Its methods raise OSError."""

    def __init__(self, folder: Path, cas: CAS, patches: PatchStore, in_thread: InThread) -> None:
        self.folder = folder
        """The directory's notes lie here."""
        self._note = folder / notes.VERSION
        self._cas = cas
        self._patches = patches
        self._in_thread = in_thread
        self._loaded = _Loaded(b"", None, (), None, {})

    async def find(self, path: bytes) -> Node | None:
        """Return what lies at a path."""
        loaded = await self._current()
        node = loaded.find(path)
        return None if node is None else loaded.shown(node)

    async def listing(self, path: bytes) -> list[Listed]:
        """Return the names in a directory, ordered by their positions."""
        loaded = await self._current()
        if path not in loaded.listings:
            found = await self._in_thread(lambda: loaded.listed(path))
            if len(loaded.listings) >= LISTINGS_MAX:
                del loaded.listings[next(iter(loaded.listings))]
            loaded.listings[path] = found
        return loaded.listings[path]

    async def _current(self) -> _Loaded:
        note = self._note.read_bytes()
        if note != self._loaded.note:
            self._loaded = await self._in_thread(lambda: self._load(note))
        return self._loaded

    def _load(self, note: bytes) -> _Loaded:
        version = msgspec.msgpack.decode(note, type=notes.Version)
        reader = None
        try:
            if version.index is not None:
                os.close(self._cas.open(version.index))  # This checks its hash.
                reader = IndexReader(self._cas.path(version.index), names_max=PARSED_NAMES_MAX)
            patches = [self._patches.layer(each) for each in version.patches]
        except OSError as error:  # A lost index must not look like a missing file.
            raise OSError(errno.EIO, str(error)) from error
        return _Loaded(note, reader, patches, version.owner, {})
