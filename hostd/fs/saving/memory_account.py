"""Bounds the daemon's memory that the files of containers take while they are saved.

A reading holds a record of each changed file, and a reader keeps one of each saved file, so a
container with enough files could have the daemon killed. Each reader therefore estimates what it
holds, and all of them together get the same limit as a task of the pool. The estimates come from
the method in docs/internals/measurements.md.
"""

from __future__ import annotations

import gc
import threading
from typing import Final
from weakref import WeakSet

from hostd.errors import InvalidError, ResourceExhaustedError
from hostd.fs.saving.stat_cache import Listing
from hostd.fs.tree import Node
from hostd.pool import budget

NAME_BYTES: Final = 700
"""A name with its node and its stamp, and its share of writing an index."""
NARROW_NAMES_MAX: Final = 10_000
WIDE_NAME_BYTES: Final = 1_300
"""Each further name of a larger directory, whose names are in several tables at once."""
STAMP_BYTES: Final = 150
"""A name of which only the stat cache is kept."""
DIRECTORY_BYTES: Final = 1_000
"""What a directory takes besides its name."""
BLOB_BYTES: Final = 1_300
"""What a file takes in a batch until its blob is stored."""
CHECK_EVERY_BYTES: Final = 4 << 20
SMALL_SHARE: Final = 64
"""A reading that needs only one part in so many of the limit never waits for other readers."""

_accounts: Final[WeakSet[MemoryAccount]] = WeakSet()
_lock: Final = threading.Lock()


class MemoryAccount:
    """The estimated memory of one reader. It counts against the limit for as long as it exists."""

    def __init__(self, *, keeps_nodes: bool = True) -> None:
        """``keeps_nodes`` says that the saved tree stays in memory between readings."""
        self._keeps_nodes = keeps_nodes
        self._cache: Listing | None = None
        self._kept_bytes = self._reading_bytes = self._checked_bytes = 0
        self._uncounted_bytes = CHECK_EVERY_BYTES
        """What the readings have added since the stat cache was counted."""
        self._files = self._content_bytes = 0
        with _lock:
            _accounts.add(self)

    @property
    def size_bytes(self) -> int:
        """What the reader keeps, together with its last reading."""
        return self._kept_bytes + self._reading_bytes

    def begin(self, cache: Listing | None) -> None:
        """Begin a reading. Of the earlier ones, only the files in the stat cache still count."""
        self._cache = cache
        self._uncounted_bytes += self._reading_bytes
        self._reading_bytes = self._checked_bytes = 0
        if self._uncounted_bytes >= CHECK_EVERY_BYTES:
            self._count_kept()

    def _count_kept(self) -> None:
        listings = () if self._cache is None else self._cache.walk()
        counts = [len(each.files) + len(each.directories) for _, each in listings]
        self._kept_bytes = sum(counts) * STAMP_BYTES
        if self._keeps_nodes:  # Any later save may write a new index of them all.
            wide = sum(max(count - NARROW_NAMES_MAX, 0) for count in counts)
            node_bytes = NAME_BYTES + self._content_bytes // max(self._files, 1)
            self._kept_bytes = sum(counts) * node_bytes + wide * (WIDE_NAME_BYTES - NAME_BYTES)
        self._uncounted_bytes = 0

    def add_names(self, count: int, *, beside: int = 0) -> None:
        """Count new names before their files are read. Their directory has ``beside`` others.

        Raises:
            InvalidError: this reader alone needs more than the limit.
            ResourceExhaustedError: it has to wait until other readers hold less.
        """
        self._add(count * (WIDE_NAME_BYTES if beside >= NARROW_NAMES_MAX else NAME_BYTES))

    def add_node(self, node: Node) -> None:
        """Count what a file or directory holds besides its name. Raises like ``add_names``."""
        content_bytes = len(node.inline or node.target)
        if node.xattrs:
            content_bytes += sum(STAMP_BYTES + len(value) for value in node.xattrs.values())
        self._files += 1
        self._content_bytes += content_bytes
        own_bytes = BLOB_BYTES if node.digest else DIRECTORY_BYTES if node.is_dir else 0
        self._add(own_bytes + 2 * content_bytes)  # The index has a second copy of the content.

    def _add(self, size_bytes: int) -> None:
        self._reading_bytes += size_bytes
        if self._reading_bytes >= self._checked_bytes + CHECK_EVERY_BYTES:
            self._checked_bytes = self._reading_bytes
            if (error := self._refusal()) is not None:
                self._uncounted_bytes += self._reading_bytes
                self._reading_bytes = 0  # The reading ends, so that another one can go on.
                raise error

    def _refusal(self) -> InvalidError | ResourceExhaustedError | None:
        limit_bytes = budget.task_bytes_max()
        limit = f"the limit of {limit_bytes >> 20:,} MiB"
        if self.size_bytes > limit_bytes:
            self._count_kept()  # Files may have been deleted since the last count.
        if self.size_bytes > limit_bytes:
            return InvalidError(
                f"there are so many files that saving them needs more memory than {limit}",
                hint="pack small files into archives, or use a host with more memory",
            )
        if self._reading_bytes <= limit_bytes // SMALL_SHARE or _total_bytes() <= limit_bytes:
            return None
        gc.collect()  # Readers of ended work may only be waiting for the collector.
        if _total_bytes() <= limit_bytes:
            return None
        return ResourceExhaustedError(
            f"together with the files of other work, these need more memory than {limit}",
            hint="try again when other work with many files has ended",
        )


def _total_bytes() -> int:
    with _lock:
        return sum(each.size_bytes for each in _accounts)
