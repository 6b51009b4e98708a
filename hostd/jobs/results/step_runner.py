"""Runs a reader's parsing in the daemon while there is little of it, and otherwise in the pool."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import Final

from hostd.jobs.results.parsing import timed
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane

BURST_S: Final = 0.03
"""A reader may parse for so long in the daemon, which is a fraction of a process's start."""
CORE_SHARE: Final = 0.003
"""A reader regains its allowance at this rate, which covers about twenty lines a second."""
STALL_S: Final = 60.0


class StepRunner:
    """Runs the steps of one reader. Its methods block, and are for one thread at a time."""

    def __init__(self, owner: str) -> None:
        self._lane = Lane("reading metrics", owner)
        self._load_s = 0.0
        self._load_at_s = time.monotonic()
        self._pooled_s = 0.0
        self.is_waiting = False
        """A step is in the pool. Other threads may read this."""

    def processor_s(self) -> float:
        """Return the processor time of the calling thread, plus that of the steps in the pool."""
        return time.thread_time() + self._pooled_s

    def has_allowance(self) -> bool:
        """Return whether a small step may run in the daemon."""
        now_s = time.monotonic()
        self._load_s = max(self._load_s - (now_s - self._load_at_s) * CORE_SHARE, 0)
        self._load_at_s = now_s
        return self._load_s < BURST_S

    def run[T](self, step: Callable[[], T], *, is_small: bool) -> T:
        """Return the result of a step. Raises TaskLostError."""
        if self.has_allowance() and is_small:
            result, used_s = timed(step)
        else:
            self.is_waiting = True
            try:
                task = POOL.submit(partial(timed, step), self._lane, stall_s=STALL_S)
                result, used_s = task.result()
            finally:
                self.is_waiting = False
            self._pooled_s += used_s
        self._load_s = min(self._load_s + used_s, 2 * BURST_S)
        return result
