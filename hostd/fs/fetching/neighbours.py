"""Chooses the files that a reader who has missed one file will probably open next.

A program that opens one module of a package soon opens the others, and a loader that reads a
directory in order opens the next names. Both stay with one kind of file: Python reads the compiled
modules of a package, and neither their sources nor its C headers. So a file's neighbours are the
absent files with the same suffix that lie closest to it in the tree.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from hostd.fs.sources import BATCH_BLOBS_MAX
from hostd.ids import Digest

BATCH_BYTES: Final = 1 << 20
"""A miss brings so much. Compressed, that takes about as long as the miss over a long link."""
REACH: Final = 4 * BATCH_BLOBS_MAX
"""A neighbour is at most so many files of its kind away."""
RECENT_MISSES: Final = 16
"""So many misses are compared to see whether the files are read in order."""


@dataclass(slots=True)
class _Kind:
    """The files with one suffix, in the order of the tree."""

    blobs: list[Digest] = field(default_factory=list)
    sizes: list[int] = field(default_factory=list)
    directories: list[list[bytes]] = field(default_factory=list)
    last_misses: deque[int] = field(default_factory=lambda: deque(maxlen=RECENT_MISSES))


class Neighbours:
    """The absent small files of one image. It hands each out once, unless that is missed again."""

    def __init__(self, files: Iterable[tuple[bytes, Digest, int]]) -> None:
        """``files`` has the path, the blob and the size of each, in the order of the tree."""
        self._places: dict[Digest, tuple[_Kind, int]] = {}
        self._taken: set[Digest] = set()
        self._arriving: set[Digest] = set()
        kinds: dict[bytes, _Kind] = {}
        directories: dict[bytes, list[bytes]] = {}
        for path, blob, size in files:
            if blob in self._places:
                continue
            directory, _, name = path.rpartition(b"/")
            suffix = os.path.splitext(name)[1]
            if suffix[1:].isdigit():  # It is a counter, as in shard.0001.
                suffix = b""
            if suffix not in kinds:
                kinds[suffix] = _Kind()
            if directory not in directories:
                directories[directory] = directory.split(b"/")
            kind = kinds[suffix]
            self._places[blob] = kind, len(kind.blobs)
            kind.blobs.append(blob)
            kind.sizes.append(size)
            kind.directories.append(directories[directory])

    def __contains__(self, blob: Digest) -> bool:
        return blob in self._places

    def is_read_in_order(self, blob: Digest) -> bool:
        """Note a miss, and return whether the recent ones lead up to it in the tree."""
        kind, position = self._places[blob]
        earlier = sum(0 < position - each <= REACH for each in kind.last_misses)
        kind.last_misses.append(position)
        # Among random reads, some lie close to each other by chance.
        by_chance = RECENT_MISSES * REACH / len(kind.blobs)
        return earlier > min(2 * by_chance + 1, RECENT_MISSES / 2)

    def take(self, missed: Digest, *, only_later: bool = False) -> dict[Digest, int]:
        """Return one batch of a file's neighbours with their sizes. Call ``settle`` after it."""
        kind, position = self._places[missed]
        later = range(position + 1, min(position + 1 + REACH, len(kind.blobs)))
        earlier = range(position - 1, max(position - 1 - REACH, -1), -1)
        if missed in self._taken and missed not in self._arriving:
            # It was evicted or has not come, and the same is probably true of the next ones.
            self._taken -= {kind.blobs[each] for each in later} - self._arriving
        self._taken.add(missed)
        nearby = later if only_later else (*later, *earlier)
        candidates = [each for each in nearby if kind.blobs[each] not in self._taken]
        own = kind.directories[position]
        # The sort is stable, so within one directory the later files come first.
        candidates.sort(key=lambda each: -_shared_depth(own, kind.directories[each]))
        batch: dict[Digest, int] = {}
        room = BATCH_BYTES
        for each in candidates[:BATCH_BLOBS_MAX]:
            if room <= 0:
                break
            batch[kind.blobs[each]] = kind.sizes[each]
            room -= kind.sizes[each]
        self._taken.update(batch)
        self._arriving.update(batch)
        return batch

    def settle(self, batch: Iterable[Digest]) -> None:
        """Note that the transfer of a batch has ended."""
        self._arriving.difference_update(batch)


def _shared_depth(one: list[bytes], other: list[bytes]) -> int:
    """Return how many of their first components two directories have in common."""
    if one is other:
        return len(one) + 1  # A directory's own files are closer than those below it.
    depth = 0
    for first, second in zip(one, other, strict=False):
        if first != second:
            break
        depth += 1
    return depth
