"""Remembers when this host last reached a leader, also across restarts of its daemon."""

from __future__ import annotations

import asyncio
import math
import os
from contextlib import suppress
from pathlib import Path

from hostd.clock import Clock
from hostd.log import get_logger

log = get_logger(__name__)

FILE_NAME = "leader-contact"
"""An empty file with the time of the contact as its own, which a full disk can still change."""
SAVE_EVERY_S, LOOK_S = 60.0, 1.0


class LeaderContact:
    """The times of the last contact with a leader, and of the search for the next one."""

    def __init__(self, data_dir: Path, clock: Clock) -> None:
        self._path = data_dir / FILE_NAME
        self._clock = clock
        self._reached_s = -math.inf
        self._missed_s: float | None = None
        with suppress(OSError):
            age_s = clock.wall_us() / 1e6 - self._path.stat().st_mtime
            if age_s >= 0:  # After a clock was set back, nobody knows how long ago it was.
                self._reached_s = self._now_s() - age_s

    @property
    def age_s(self) -> float:
        """The time since the last contact; infinite if none is known."""
        return self._now_s() - self._reached_s

    @property
    def searched_s(self) -> float:
        """For how long this daemon has looked for a leader in vain."""
        return 0.0 if self._missed_s is None else self._now_s() - self._missed_s

    def note(self, *, is_reached: bool) -> None:
        """Record whether there is a leader at this moment."""
        if is_reached:
            self._reached_s = self._now_s()
            self._missed_s = None
        elif self._missed_s is None:
            self._missed_s = self._now_s()

    def search_again(self) -> None:
        """Allow the time for an election again, because a host has come back."""
        self._missed_s = None

    async def keep_saved(self) -> None:
        """Save the time of the contact for the next daemon, until cancelled."""
        saved_s = -math.inf
        while True:
            if self._reached_s > saved_s + SAVE_EVERY_S:
                saved_s = self._reached_s
                await asyncio.to_thread(self._save, self._clock.wall_us() / 1e6 - self.age_s)
            await asyncio.sleep(LOOK_S)

    def _save(self, at_s: float) -> None:
        try:
            self._path.touch(0o600)
            os.utime(self._path, (at_s, at_s))
        except OSError as error:
            log.info("the last contact with a leader was not saved", why=str(error))

    def _now_s(self) -> float:
        return self._clock.monotonic_us() / 1e6
