"""Lets the chunks of one blob cross a link one after the other, instead of all at once.

Eight chunks that share a link all arrive late, and their holders are chosen before any of them has
arrived anywhere. One after the other, each can go on at once: to a client that downloads the file,
or to another host that reads it. So a chunk starts only when the earlier ones are about to end. On
a fast link that is true of all of them, and nothing waits.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Final

LEAD_S: Final = 0.2
"""A chunk starts this long before the earlier ones end, which covers the choice of its holder."""
GROWTH: Final = 32
"""One part in so many of what has arrived may be under way besides. In a long transfer that delays
the end by little, and fills a link on which a single connection is slow."""
LOOK_S: Final = 0.02
STALL_S: Final = 1.0
"""A holder that has sent nothing for so long holds up no further chunk."""


@dataclass(slots=True, eq=False)
class Turn:
    """The transfer of one chunk."""

    length: int
    received: Callable[[], int]
    """Returns how many of its bytes have arrived."""


class ChunkTurns:
    """The transfers of one blob, from the first until none is left. Use it from the event loop."""

    def __init__(self) -> None:
        self.users = 0
        """The number of transfers that run or wait."""
        self.asking = asyncio.Lock()
        """This is held while the hosts are asked who has the blob, so that all use one answer."""
        self._running: list[Turn] = []
        self._line = asyncio.Lock()
        self._has_ended = asyncio.Event()
        self._began_s = time.monotonic()
        self._ended_bytes = 0

    @contextlib.asynccontextmanager
    async def take(self, turn: Turn) -> AsyncIterator[None]:
        """Wait until a transfer may start. They start in the order in which they were asked for."""
        self.users += 1
        try:
            async with self._line:
                await self._wait_for_room()
            self._running.append(turn)
            try:
                yield
            finally:
                self._running.remove(turn)
                self._ended_bytes += turn.received()
                self._has_ended.set()
        finally:
            self.users -= 1

    async def _wait_for_room(self) -> None:
        seen, progress_s = -1, 0.0
        while True:
            now_s = time.monotonic()
            arrived = self._ended_bytes + sum(each.received() for each in self._running)
            awaited = sum(each.length - each.received() for each in self._running)
            if arrived != seen:
                seen, progress_s = arrived, now_s
            rate = arrived / max(now_s - self._began_s, 1e-6)
            if awaited <= max(rate * LEAD_S, arrived / GROWTH) or now_s - progress_s > STALL_S:
                return
            self._has_ended.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LOOK_S):
                    await self._has_ended.wait()
