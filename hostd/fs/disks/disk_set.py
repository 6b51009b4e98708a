"""All directories of a store: where a blob lies, where the next one goes, and their room."""

from __future__ import annotations

import concurrent.futures
import os
import threading
from collections.abc import Callable, Collection, Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from hostd.fs.disks.directory import Space, StoreDirectory
from hostd.fs.disks.roster import read_roster
from hostd.fs.durable import syncfs
from hostd.ids import Digest
from hostd.log import get_logger

if TYPE_CHECKING:
    from hostd.model.health import Condition

log = get_logger(__name__)

CONTAINERS_SHARE: Final = 4
"""With an added disk, content leaves one part in so many of the data disk to containers."""
MARGIN_SHARE, MARGIN_BYTES_MAX = 50, 1 << 30
"""An added disk keeps so much free for writers that have checked its room at the same time."""
HEALTH_EVERY_S: Final = 0.5


class DiskSet:
    """The store's own directory, ``home``, and the added ones. Thread-safe."""

    def __init__(self, root: Path) -> None:
        self.home = StoreDirectory(root, may_fail=False)
        self.added: list[StoreDirectory] = []
        self.conditions: Callable[[], Iterable[Condition]] = tuple
        """Returns what the probes of this host have found."""
        roster = read_roster(root)
        used = (path for path, entry in roster.entries.items() if entry.is_used)
        self._resolved = {Path(path): Path(path).resolve() for path in used}
        for path in roster.roots():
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
                if each.exists(each.file(name)):
                    return each
        return self.home

    async def has(self, name: Digest) -> bool:
        """Return whether a blob is here. The event loop goes on while an added disk is asked."""
        for each in self.all:
            if await each.wait_exists(each.file(name)):
                return True
        return False

    async def readable(self) -> list[StoreDirectory]:
        """Return the directories whose folders can be layers of a mount."""
        added = [
            each
            for each in self.added
            if await each.wait_exists(each.objects) and await each.wait_exists(each.late)
        ]
        return [self.home, *added]

    def holders(self, names: Iterable[Digest]) -> set[StoreDirectory]:
        """Return the directories in which these blobs may lie."""
        found = set()
        for name in names if self.added else ():
            holder = self.holder(name)
            if not holder.exists(holder.file(name)):
                return set(self.all)
            found.add(holder)
        return found

    def silent(self) -> list[str]:
        """Return the added directories whose blobs cannot be looked up at present."""
        return [str(each.root.parent) for each in self.added if each.calls.is_silent]

    def is_unwell(self, directory: StoreDirectory) -> bool:
        """Return whether an added directory hangs, or its probe has stalled or failed."""
        return directory.calls.is_silent or self._condition_of(directory) is not None

    def added_at(self, path: Path) -> StoreDirectory | None:
        """Return the added directory that a path of the settings names, if it is in use."""
        path = self._resolved.get(path, path)
        return next((each for each in self.added if path in (each.root, each.root.parent)), None)

    def _condition_of(self, directory: StoreDirectory) -> Condition | None:
        for each in self.conditions():
            if each.part == "added_disk" and self.added_at(Path(each.path)) is directory:
                return each
        return None

    def sync_added(self, needed: Collection[StoreDirectory]) -> bool:
        """Sync the added disks, and return whether all their blobs are durable now. Blocks.

        An unwell disk is waited for only if it is ``needed``.
        """
        is_complete = True
        devices = {each.device for each in needed}
        for each in self.others:
            writes = each.writes
            if self._sync(each, is_needed=each.device in devices):
                each.synced_writes = writes
            elif writes != each.synced_writes and each.is_working():
                is_complete = False
        return is_complete

    def _sync(self, directory: StoreDirectory, *, is_needed: bool) -> bool:
        if not is_needed and (self.is_unwell(directory) or not directory.is_working()):
            return False
        future = directory.calls.syncs.submit(syncfs, directory.scratch.fd)
        while concurrent.futures.wait([future], HEALTH_EVERY_S).not_done:
            if not is_needed and self.is_unwell(directory):
                future.cancel()
                return False
        future.result()
        return True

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
        """Return the directories that take new blobs, though perhaps slowly."""
        found = [self.home]
        for each in self.others:
            condition = self._condition_of(each)
            has_failed = condition is not None and condition.error
            if self.is_served(each.root) and not has_failed and each.is_working():
                found.append(each)
        return found

    def space(self, reserve: int) -> Space:
        """Return the sum of the disks, without what is withheld from the store."""
        total = free = 0
        for each in (self.home, *self.others):
            disk = each.disk()
            least = min(disk.free_bytes, reserve) if each is self.home else 0
            total += max(disk.total_bytes - each.withheld_bytes, 0)
            free += max(disk.free_bytes - each.withheld_bytes, least)
        return Space(total, free)
