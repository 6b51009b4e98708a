"""Remembers which uploads clients have asked for within the last week."""

from __future__ import annotations

import mmap
from collections.abc import Iterable
from typing import Final

from hostd.clock import Clock
from hostd.fs.garbage import UPLOADS_KEPT_S
from hostd.ids import Digest

BITS: Final = 1 << 24
WEEK_US: Final = int(UPLOADS_KEPT_S * 1e6)


class UsedUploads:
    """Holds each blob for one to two weeks, as one bit. A collision only makes a blob seem used."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._weeks: dict[int, mmap.mmap] = {}
        """The bitmaps are anonymous mappings, whose untouched pages take no memory."""

    def note(self, blobs: Iterable[Digest]) -> None:
        """Record that a client relies on these blobs' records."""
        week = self._clock.wall_us() // WEEK_US
        if week not in self._weeks:
            self._weeks = {each: bits for each, bits in self._weeks.items() if each == week - 1}
            self._weeks[week] = mmap.mmap(-1, BITS // 8, mmap.MAP_PRIVATE)
        bits = self._weeks[week]
        for each in blobs:
            byte, bit = divmod(hash(each) % BITS, 8)
            bits[byte] |= 1 << bit

    def __contains__(self, blob: object) -> bool:
        last_week = self._clock.wall_us() // WEEK_US - 1
        byte, bit = divmod(hash(blob) % BITS, 8)
        return any(bits[byte] >> bit & 1 for week, bits in self._weeks.items() if week >= last_week)
