"""Notices when the daemon's clock jumps ahead, so that a wrong clock deletes no results.

A lone host cannot tell a wrong clock from a long downtime, so both count as a jump. Retention
leaves each jump out of its time until the daemon has run for a day since. Time synchronization
corrects a wrong clock long before that, and a host that is switched off every night still deletes
old data. Credentials go by the clock itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from pathlib import Path
from typing import Final

import msgspec

from hostd.clock import Clock
from hostd.log import get_logger
from hostd.peer.trust import write_secret

log = get_logger(__name__)

FILE: Final = "clock-jumps"
DOUBTED_US: Final = 86_400 * 1_000_000
WRITE_EVERY_S: Final = 300.0
JUMP_MIN_US: Final = 900 * 1_000_000
"""This is longer than the pause between two records, so that a restart is no jump."""


class _Jump(msgspec.Struct, frozen=True):
    ahead_us: int
    doubted_us: int
    """The uptime that must still pass before the jump counts."""


class _Record(msgspec.Struct, frozen=True):
    wall_us: int
    jumps: list[_Jump] = []


class ClockJumps:
    """Compares the wall clock with the uptime. ``lag_us`` may be called from any thread."""

    def __init__(self, clock: Clock, data_dir: Path) -> None:
        """Read the last daemon's record. This must come before the state is opened."""
        self._clock = clock
        self._path = data_dir / FILE
        self._lock = threading.Lock()
        self._record = _read(data_dir) or _Record(clock.wall_us())
        self._monotonic_us = clock.monotonic_us()

    def lag_us(self) -> int:
        """Return by how much the clock has jumped ahead within the last day of uptime."""
        return sum(each.ahead_us for each in self._observe().jumps)

    def write(self) -> None:
        """Record the time and the jumps for the next daemon. This blocks."""
        # On a full disk the older record stays, from which the next daemon finds a longer jump.
        with contextlib.suppress(OSError):
            write_secret(self._path, msgspec.json.encode(self._observe()).decode())

    async def run(self) -> None:
        """Renew the record until cancelled."""
        while True:
            await asyncio.to_thread(self.write)
            await asyncio.sleep(WRITE_EVERY_S)

    def _observe(self) -> _Record:
        with self._lock:
            wall_us, monotonic_us = self._clock.wall_us(), self._clock.monotonic_us()
            passed_us = monotonic_us - self._monotonic_us
            jumps = [
                _Jump(each.ahead_us, each.doubted_us - passed_us)
                for each in self._record.jumps
                if each.doubted_us > passed_us
            ]
            ahead_us = wall_us - self._record.wall_us - passed_us
            if ahead_us > JUMP_MIN_US:
                jumps.append(_Jump(ahead_us, DOUBTED_US))
                log.info(
                    "retention ignores a downtime or a jump of the clock for a day",
                    ahead_s=ahead_us // 1_000_000,
                )
            self._record = _Record(wall_us, jumps)
            self._monotonic_us = monotonic_us
            return self._record


def _read(data_dir: Path) -> _Record | None:
    with contextlib.suppress(OSError, msgspec.DecodeError):
        return msgspec.json.decode((data_dir / FILE).read_bytes(), type=_Record)
    # If the record is missing or damaged, the state shows when the daemon last ran.
    with contextlib.suppress(OSError):
        return _Record((data_dir / "state.db").stat().st_mtime_ns // 1_000)
    return None
