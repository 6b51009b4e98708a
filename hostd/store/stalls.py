"""Acts for the replica's thread while that waits for its disk.

The thread sends the heartbeats and reads the other members' messages, and a sync can hold it for
minutes. Meanwhile the event loop sends ``Busy`` in its place, which acknowledges nothing, and
extends the deadlines of the commands and reads that wait. DESIGN.md has the rules.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from hostd.store.replica import Replica

BEAT_S = 0.1
"""As often as a leader sends heartbeats."""
EXTEND_EVERY_S = 1.0
WAIT_S = 10.0
"""A command or a read fails after this time, unless a stalled disk explains the delay."""
STALL_WAIT_S = 600.0
"""It fails after this time whatever the reason."""


class StallWatch:
    """Watches one replica from the event loop."""

    def __init__(
        self, replica: Replica, send: Callable[[Sequence[tuple[str, bytes]]], None]
    ) -> None:
        self._replica = replica
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._waits: dict[asyncio.Timeout, float] = {}
        """The latest deadline that each wait may get."""
        self._extended_s = 0.0
        self._timer = self._loop.call_later(BEAT_S, self._look)

    def close(self) -> None:
        """Stop watching."""
        self._timer.cancel()

    @contextmanager
    def extending(self, deadline: asyncio.Timeout) -> Iterator[None]:
        """Move a deadline on for as long as this member or a voter waits for its disk."""
        self._waits[deadline] = self._loop.time() + STALL_WAIT_S
        try:
            yield
        finally:
            del self._waits[deadline]

    def _look(self) -> None:
        replica = self._replica
        self._timer = self._loop.call_later(
            EXTEND_EVERY_S if replica.is_alone else BEAT_S, self._look
        )
        is_stalled = replica.stalled_s() >= BEAT_S and not replica.is_full
        replica.is_stall_announced = is_stalled
        if replica.is_stall_announced:
            self._send(replica.busy_frames())
        if is_stalled or replica.is_voter_stalled():
            self._extend_deadlines()

    def _extend_deadlines(self) -> None:
        now_s = self._loop.time()
        if now_s - self._extended_s < EXTEND_EVERY_S:
            return
        self._extended_s = now_s
        for deadline, latest_s in self._waits.items():
            if not deadline.expired():
                deadline.reschedule(min(now_s + WAIT_S, latest_s))
