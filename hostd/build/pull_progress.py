"""Tells how far a pull is, also within a layer of many gigabytes."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable
from typing import Final

EVERY_S: Final = 5.0


class PullProgress:
    """Counts the bytes of all layers, and now and then writes a line into the build's log."""

    def __init__(self, total_bytes: int, line: Callable[[str], None]) -> None:
        self.line = line
        self._total_bytes = total_bytes
        self._done_bytes = 0
        self._told_bytes = 0
        self._told_at_s = time.monotonic()

    def skip(self, size_bytes: int) -> None:
        """Leave out a layer that is here already."""
        self._total_bytes -= size_bytes

    async def counted(self, pieces: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        """Pass on the pieces of a layer."""
        async for piece in pieces:
            self._done_bytes += len(piece)
            if (passed_s := time.monotonic() - self._told_at_s) > EVERY_S:
                self._tell(passed_s)
            yield piece

    def _tell(self, passed_s: float) -> None:
        done, total = self._done_bytes, max(self._total_bytes, 1)
        rate = (done - self._told_bytes) / passed_s
        self.line(
            f"pulled {done / 1e6:,.0f} of {total / 1e6:,.0f} MB ({100 * done // total} %),"
            f" at {rate / 1e6:.1f} MB/s"
        )
        self._told_bytes = done
        self._told_at_s += passed_s
