"""Keeps the latest entries of the wheel store in memory, with what steps derive from them.

An entry never changes, so a step that adds one package reads nothing of the others again.
"""

from __future__ import annotations

from functools import cached_property

from blake3 import blake3

from hostd.build.python import wheel_files
from hostd.fs import Tree
from hostd.fs.erofs import write_index
from hostd.fs.tree import facts_of
from hostd.idle.caches import ExpiringCache
from hostd.ids import ImageId

FILES_IN_MEMORY_MAX = 100_000
"""PyTorch and transformers take about half of this, since each wheel has two entries."""


class Entry:
    """A wheel's files, with or without their bytecode. Everything here blocks at its first use."""

    def __init__(self, image: ImageId, tree: Tree) -> None:
        self.image = image
        self.tree = tree
        nodes = [node for _, node in tree.walk()]
        self.files = len(nodes)
        self.blobs = frozenset(node.digest for node in nodes if node.digest)
        self._listing: dict[str, list[str]] | None = None

    @cached_property
    def added(self) -> Tree:
        """The files that the daemon adds to an image."""
        return wheel_files.with_plain_directories(wheel_files.part_of(self.tree, is_added=True))

    @cached_property
    def modules(self) -> int:
        """The number of source files among the added ones."""
        return sum(path.endswith(b".py") for path, _ in self.added.walk())

    @cached_property
    def content_key(self) -> str:
        """The hash of the added files, which is the same whichever installer has sent them."""
        return blake3(write_index(wheel_files.part_of(self.tree, is_added=True))).hexdigest()

    def listing(self, source: Entry) -> dict[str, list[str]]:
        """Return the paths of the files that this entry was compiled from, and of the bytecode."""
        if self._listing is None:
            plain = dict(wheel_files.files_of(source.added))
            bytecode = [
                path
                for path, node in wheel_files.files_of(self.added)
                if path not in plain or facts_of(plain[path]) != facts_of(node)
            ]
            self._listing = {"files": list(plain), "bytecode": bytecode}
        return self._listing


class RecentEntries:
    """The entries that were used last, by their keys. Use it from the event loop."""

    def __init__(self) -> None:
        self._entries = ExpiringCache[str, Entry]()

    def get(self, key: str, image: ImageId) -> Entry | None:
        """Return the entry of a key, unless the key has led to another image since."""
        entry = self._entries.get(key)
        if entry is None or entry.image != image:
            return None
        self._entries.move_to_end(key)
        return entry

    def add(self, key: str, entry: Entry) -> None:
        """Keep an entry, and drop the oldest ones beyond the limit."""
        self._entries[key] = entry
        files = sum(each.files for each in self._entries.values())
        while files > FILES_IN_MEMORY_MAX:
            files -= self._entries.popitem(last=False)[1].files
