"""All directories of a store: where a blob lies, where the next one goes, and their room."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from hostd.fs.disks.directory import Space, StoreDirectory
from hostd.fs.disks.roster import read_roster
from hostd.ids import Digest
from hostd.log import get_logger

log = get_logger(__name__)

CONTAINERS_SHARE: Final = 4
"""With an added disk, content leaves one part in so many of the data disk to containers."""
MARGIN_SHARE, MARGIN_BYTES_MAX = 50, 1 << 30
"""An added disk keeps so much free for writers that have checked its room at the same time."""


class DiskSet:
    """The store's own directory, ``home``, and the added ones. Thread-safe."""

    def __init__(self, root: Path) -> None:
        self.home = StoreDirectory(root, may_fail=False)
        self.added: list[StoreDirectory] = []
        for path in read_roster(root).roots():
            try:
                self.added.append(StoreDirectory(path, may_fail=True))
            except OSError as error:
                log.warning("store directory cannot be opened", path=str(path), why=error.strerror)
        self.all: Sequence[StoreDirectory] = (self.home, *self.added)
        """In the order in which hostd and the kernel look for a blob."""
        distinct = {each.device: each for each in reversed(self.all)}
        self.others = [each for each in distinct.values() if each is not self.home]
        """One directory on each further file system."""
        for each in self.others:
            each.withheld_bytes = min(each.disk().total_bytes // MARGIN_SHARE, MARGIN_BYTES_MAX)
        # Adding a small disk to a large one must not shrink the store.
        added_bytes = sum(each.disk().total_bytes for each in self.others)
        share = self.home.disk().total_bytes // CONTAINERS_SHARE
        self.home.withheld_bytes = min(share, added_bytes // 2)
        self.is_served: Callable[[Path], bool] = lambda _: True
        """An added directory gets no blobs while a hostd-fs runs that does not know its root."""
        self.moved: dict[Digest, StoreDirectory] = {}
        """The new places of blobs whose old files are about to be removed."""
        self.removing = threading.Lock()
        """Held while files are removed, so that two removals never take each other's last copy."""

    def holder(self, name: Digest) -> StoreDirectory:
        """Return the first directory that has a blob, or else ``home``."""
        if self.added:
            moved = self.moved.get(name)
            for each in self.all if moved is None else (moved, *self.all):
                if os.access(each.file(name), os.F_OK):
                    return each
        return self.home

    def around(self, path: str | bytes | Path) -> StoreDirectory:
        """Return the directory into which an unfinished file can be renamed."""
        for each in self.added:
            if os.fsdecode(path).startswith(f"{each.root}/"):
                return each
        return self.home

    def room(self, directory: StoreDirectory, reserve: int) -> int:
        """Return how many more bytes of content a directory takes. It may be negative."""
        if directory is not self.home and not self.is_served(directory.root):
            return 0
        kept = directory.withheld_bytes + (reserve if directory.device == self.home.device else 0)
        return directory.disk().free_bytes - kept

    def writable(self) -> list[StoreDirectory]:
        """Return the directories that get new blobs."""
        served = (each for each in self.others if self.is_served(each.root))
        return [self.home, *(each for each in served if each.is_working())]

    def space(self, reserve: int) -> Space:
        """Return the sum of the disks, without what is withheld from the store."""
        total = free = 0
        for each in (self.home, *self.others):
            disk = each.disk()
            least = min(disk.free_bytes, reserve) if each is self.home else 0
            total += max(disk.total_bytes - each.withheld_bytes, 0)
            free += max(disk.free_bytes - each.withheld_bytes, least)
        return Space(total, free)
