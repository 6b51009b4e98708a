"""Interprets an overlay's upper directory without reading through the mounted overlay.

With ``metacopy`` and ``redirect_dir``, a renamed directory and a file whose attributes have changed
only point to their place in the lower layers (docs.kernel.org/filesystems/overlayfs.html). Their
content is taken from the indexes of those layers, so saving them reads and fetches no data.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Sequence
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

from hostd.errors import InvalidError
from hostd.fs.tree import Node, Tree, blob_file, split
from hostd.ids import digest

OPAQUE: Final = "trusted.overlay.opaque"
REDIRECT: Final = "trusted.overlay.redirect"
METACOPY: Final = "trusted.overlay.metacopy"
STUBS: Final = ".hostd-stubs"
"""A lower layer may have a directory of this name, whose files stand for blobs. Each is named by
its blob's hash, a dot, and any text. The upper directory hides it with a whiteout."""
_STUB_PREFIX: Final = f"/{STUBS}/".encode()


def stubs_of(upper: Path) -> Path:
    """Return where the directory of stubs lies, if the overlay of this upper directory has one."""
    return upper.with_name("stubs") / STUBS


class Origin(NamedTuple):
    """The place in the lower layers that shows through a name of the upper directory."""

    path: bytes | None
    """None: nothing shows through. The root's path is empty."""
    is_moved: bool = False
    """The name, or a directory above it, has been renamed."""

    def child(self, name: bytes) -> Origin:
        """Return the origin of a name in this directory that has no marks of its own."""
        return self if self.path is None else Origin(self.path + b"/" + name, self.is_moved)

    def of_entry(self, name: bytes, fd: int, xattrs: Collection[str]) -> Origin:
        """Return the origin of an open entry of this directory, which has these attributes."""
        if OPAQUE in xattrs and os.getxattr(fd, OPAQUE) == b"y":
            return NO_ORIGIN
        if REDIRECT not in xattrs:
            return self.child(name)
        target = os.getxattr(fd, REDIRECT)
        return Origin(target if target.startswith(b"/") else self.child(target).path, True)


NO_ORIGIN: Final = Origin(None)
ROOT_ORIGIN: Final = Origin(b"")


class LowerLayers:
    """What lies below an upper directory. It caches nodes, so each reading makes a new one."""

    def __init__(
        self, open_layers: Callable[[], Sequence[Tree]], *, has_stubs: bool = False
    ) -> None:
        """Prepare for look-ups.

        Args:
            open_layers: returns the layers, top first. It is called when they are needed.
            has_stubs: hostd has made the directory ``STUBS``. One of an image names no blobs.
        """
        self._open_layers, self._has_stubs = open_layers, has_stubs
        self._latest: tuple[bytes | None, list[Node]] = None, []
        """The directory of the last look-up. Most files lie beside the one before."""

    @cached_property
    def _roots(self) -> list[Node]:
        return [each.root for each in self._open_layers()]

    def node(self, origin: Origin) -> Node | None:
        """Return the topmost node at an origin."""
        if origin.path is None:
            return None
        above, _, name = origin.path.rpartition(b"/")
        if self._latest[0] != above:
            self._latest = above, self._stack(above)
        return next(iter(_visible(self._latest[1], name)), None)

    def names(self, origin: Origin) -> set[bytes]:
        """Return the names that any layer has in a directory; ``node`` says which are visible."""
        stack = [] if origin.path is None else self._stack(origin.path)
        return {name for each in stack for name in each.children}

    def children(self, origin: Origin, covered: Collection[bytes] = ()) -> dict[bytes, Node]:
        """Return all that shows in a directory and below it, except the names in ``covered``."""
        found = {}
        for name in self.names(origin).difference(covered):
            node = self.node(origin.child(name))
            if node is not None and node.is_dir:
                found[name] = node.replace(children=self.children(origin.child(name)))
            elif node is not None:
                found[name] = node
        return found

    def content(self, origin: Origin, size: int) -> Node:
        """Return the node that has the data of a metadata-only copy of this size."""
        if self._has_stubs and origin.path is not None and origin.path.startswith(_STUB_PREFIX):
            name = origin.path.removeprefix(_STUB_PREFIX).partition(b".")[0]
            return blob_file(digest(name.decode()), size)
        if (node := self.node(origin)) is None:
            raise InvalidError(f"a changed file refers to {origin.path!r}, which its image lacks")
        return node

    def _stack(self, path: bytes) -> list[Node]:
        stack = self._roots
        for name in split(path):
            stack = _visible(stack, name)
        return stack


def _visible(directories: Sequence[Node], name: bytes) -> list[Node]:
    """Return the file that stacked directories show under a name, or the directories that merge."""
    found: list[Node] = []
    for node in (each.children.get(name) for each in directories):
        if node is None:
            continue
        if not node.is_dir:
            return found if found or node.is_whiteout else [node]
        found.append(node)
    return found
