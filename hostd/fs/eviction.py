"""A budget of disk space: blobs that are safe elsewhere make room, least recently used first.

Use is noted per image, when a root is made of it; a blob is as recent as the latest image here that
has it. Never taken: what some process has open (also through an overlay, or mapped), what no other
host promises to keep, what this host promised to keep for others, indexes, and what came in lately.
A running container whose file is taken notices nothing but a fetch when it reads it again.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import signal
import time
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from hostd.errors import BlobMissingError, NotFoundError
from hostd.fs.census import Census
from hostd.fs.fetch import Fetcher
from hostd.fs.image import ImageStore
from hostd.fs.sources import KEEP_S
from hostd.ids import Digest

ASK_MAX: Final = 2_000
"""Blobs in one question to other hosts."""
SETTLED_S: Final = 600.0
"""Younger blobs stay: somebody is probably about to use them."""
LOW_MARK: Final = 0.9
"""Room is made down to this part of the budget, so that it need not be made all the time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Evicted:
    """What was deleted to make room."""

    blobs: int
    bytes: int
    over_bytes: int
    """What the store is still over its budget: nothing else could go."""


class Promises:
    """Blobs that this host told others it would keep."""

    def __init__(self) -> None:
        self._until_s: dict[Digest, float] = {}

    def make(self, digests: Collection[Digest]) -> None:
        """Keep these for KEEP_S from now on."""
        now_s = time.monotonic()
        self._until_s = {d: end for d, end in self._until_s.items() if end > now_s}
        self._until_s.update(dict.fromkeys(digests, now_s + KEEP_S))

    def __contains__(self, d: Digest) -> bool:
        return self._until_s.get(d, 0.0) > time.monotonic()


class Evictor:
    """Keeps a store within its budget."""

    def __init__(self, images: ImageStore, fetcher: Fetcher) -> None:
        self._images = images
        self._cas = images.cas
        self._fetcher = fetcher
        self.promises = Promises()

    async def promise(self, digests: Collection[Digest]) -> set[Digest]:
        """For other hosts, which want to delete theirs: the blobs that are here and will stay.

        This is what ``BlobSource.keeps`` of a peer asks for.
        """
        # Promised first: an eviction under way looks at the promises just before it deletes.
        self.promises.make(digests)
        invalid = set(await asyncio.to_thread(self._cas.invalid, digests))
        return set(digests) - invalid

    async def make_room(self, budget_bytes: int) -> Evicted:
        """Delete what is safe elsewhere until the store fits its budget; 0 is no limit."""
        used = await asyncio.to_thread(self.used_bytes) if budget_bytes else 0
        if used <= budget_bytes:
            return Evicted(blobs=0, bytes=0, over_bytes=0)
        target = int(budget_bytes * LOW_MARK)
        candidates = await asyncio.to_thread(lambda: list(self._oldest_first()))
        blobs = size = 0
        for start in range(0, len(candidates), ASK_MAX):
            if used - size <= target:
                break
            part = candidates[start : start + ASK_MAX]
            safe = await self._fetcher.kept_elsewhere([d for d, _ in part])
            excess = used - size - target
            count, freed = await asyncio.to_thread(self._delete, part, safe, excess)
            blobs, size = blobs + count, size + freed
        return Evicted(blobs=blobs, bytes=size, over_bytes=max(0, used - size - budget_bytes))

    def used_bytes(self) -> int:
        """Disk space of all blobs, complete or not."""
        paths = [self._cas.objects / f"{number:02x}" for number in range(256)]
        paths.append(self._cas.root / "partial")
        total = 0
        for path in paths:
            with os.scandir(path) as entries:
                for entry in entries:
                    try:
                        total += entry.stat(follow_symlinks=False).st_blocks * 512
                    except FileNotFoundError:
                        continue
        return total

    def _oldest_first(self) -> Iterator[tuple[Digest, int]]:
        """Blobs, complete or not, with their space; first those that no image here has."""
        used_ns: dict[Digest, int] = {}
        indexes: set[Digest] = set()
        census = Census(self._images, used_ns.__contains__)
        for image in sorted(self._images.list(), key=self._images.saved_at_ns, reverse=True):
            at_ns = self._images.saved_at_ns(image)
            try:
                indexes.update(self._images.manifest(image).own_blobs())
                for d in self._images.blobs(image, census):
                    used_ns[d] = max(at_ns, used_ns.get(d, 0))
            except (NotFoundError, BlobMissingError):
                continue
        settled_ns = time.time_ns() - int(SETTLED_S * 1e9)
        found = []
        for d in {*self._cas, *self._images.chunks.partials()}:
            try:
                status = self._file_of(d).stat()
            except FileNotFoundError:
                continue
            if d not in indexes and status.st_mtime_ns < settled_ns:
                found.append((used_ns.get(d, 0), d, status.st_blocks * 512))
        for _, d, size in sorted(found):
            yield d, size

    def _file_of(self, d: Digest) -> Path:
        return self._cas.path(d) if self._cas.has(d) else self._images.chunks.partial_path(d)

    def _delete(
        self, blobs: Sequence[tuple[Digest, int]], safe: Collection[Digest], excess: int
    ) -> tuple[int, int]:
        """In a thread: how many blobs and bytes went."""
        count = freed = 0
        for d, size in blobs:
            if freed >= excess:
                break
            if d in safe and d not in self.promises and not is_open(self._file_of(d)):
                self._images.chunks.partial_path(d).unlink(missing_ok=True)
                self._cas.delete(d)
                count, freed = count + 1, freed + size
        return count, freed


def is_open(path: Path) -> bool:
    """Whether any process has the file open or mapped, also through an overlay.

    A write lease is granted only for a file that nobody else has open (fcntl(2), F_SETLEASE).
    """
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
    except FileNotFoundError:
        return False
    try:
        # Whoever opens the file meanwhile sends us a signal. The default, SIGIO, ends a process.
        fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError:
        return True
    finally:
        os.close(fd)
    return False
