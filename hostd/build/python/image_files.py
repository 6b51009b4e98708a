"""Finds the packages of an image's Python from its files. Nothing in it is executed."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress

from hostd.errors import InvalidError
from hostd.fs.tree import Node, Tree
from hostd.ids import Digest
from hostd.runtime.oci.bundle import DEFAULT_PATH

TEXT_BYTES_MAX = 16 << 10
ReadBlob = Callable[[Digest], bytes]


class ImageFiles:
    """The files of a stack of layers, of which the first is on top."""

    def __init__(self, layers: Sequence[Tree], read_blob: ReadBlob) -> None:
        self._read_blob = read_blob
        self._layers = layers

    def _nodes(self, path: str) -> Iterator[Node]:
        for tree in self._layers:
            with suppress(InvalidError):  # Its links form a circle.
                if (node := tree.lookup(tree.resolve(os.fsencode(path)))) is not None:
                    yield node

    def data(self, path: str, bytes_max: int) -> bytes:
        """Return the content of a file, or nothing if it is absent or larger."""
        node = next(self._nodes(path), None)
        if node is None or node.size > bytes_max:
            return b""
        return self._read_blob(node.digest) if node.digest else node.inline or b""

    def text(self, path: str) -> str:
        """Return the content of a small file, or an empty text."""
        return self.data(path, TEXT_BYTES_MAX).decode(errors="replace")

    def matches(self, directory: str, pattern: str) -> list[str]:
        """Return the first group of each name in a directory that matches and is not deleted."""
        found: dict[bytes, str] = {}
        for node in self._nodes(directory):
            for name in node.children:
                if match := re.fullmatch(pattern, os.fsdecode(name)):
                    found.setdefault(name, "" if node.children[name].is_whiteout else match[1])
        return sorted(filter(None, found.values()))

    def prefixes(self, env: Mapping[str, str]) -> list[str]:
        """Return the prefixes on the PATH, up to the last from which its first Python imports."""
        found = []
        for directory in dict.fromkeys((env.get("PATH") or DEFAULT_PATH).split(":")):
            found.append(prefix := os.path.dirname(os.path.normpath(f"/{directory.lstrip('/')}")))
            is_open = "include-system-site-packages = true" in self.text(f"{prefix}/pyvenv.cfg")
            if self.matches(directory, "(python3?)") and not is_open:
                break
        return found

    def sites(self, prefixes: Sequence[str]) -> list[str]:
        """Return the directories in which these prefixes may have packages."""
        return [
            f"{prefix}/lib/{python}/{kind}-packages"
            for prefix in prefixes
            for python in self.matches(f"{prefix}/lib", r"(python3[\d.t]*)")
            for kind in ("site", "dist")
        ]
