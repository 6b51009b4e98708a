"""Makes the calls to one added disk in threads of its own, because that disk may hang.

The event loops of the daemon and of hostd-fs look for blobs all the time. They hand each look-up to
the disk's thread, and wait only briefly. While that thread is stuck, no other touches the disk.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import math
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final

from hostd.idle.threads import ShrinkingThreads

LOOP_WAIT_S: Final = 0.5
THREAD_WAIT_S: Final = 10.0
"""Other threads hold nobody up, so they give a busy disk more time."""
DOUBT_S: Final = 5.0
"""For this long after an unanswered call, a blob that was not found may still be on the disk."""


class DiskCalls:
    """The threads of one added disk. Thread-safe."""

    def __init__(self) -> None:
        self.syncs = ShrinkingThreads(4, "hostd-disk-sync")
        self._lookups = ThreadPoolExecutor(1, "hostd-disk")
        self._overdue: tuple[Future[Any], float] | None = None
        """The last look-up that the loop has given up on, and when it did."""
        self._unanswered_at_s = -math.inf
        self._turn = asyncio.Lock()
        """The wait behind other look-ups must not count as the disk's silence."""

    @property
    def is_silent(self) -> bool:
        """Whether a caller has lately gone without an answer."""
        return time.monotonic() - self._unanswered_at_s < DOUBT_S

    def ask[T](self, call: Callable[[], T], default: T) -> T:
        """Return the result of a short call, or the default if the disk does not answer."""
        is_loop = threading.current_thread() is threading.main_thread()
        if self._is_stuck(0 if is_loop else THREAD_WAIT_S):
            self._unanswered_at_s = time.monotonic()
            return default
        if not is_loop:
            return call()
        future = self._lookups.submit(call)
        try:
            return future.result(LOOP_WAIT_S)
        except TimeoutError:
            self._unanswered_at_s = time.monotonic()
            self._overdue = future, self._unanswered_at_s
            return default

    async def wait_answer[T](self, call: Callable[[], T], default: T) -> T:
        """Do what ``ask`` does, while the daemon's loop goes on."""
        async with self._turn:
            if not self._is_stuck(0):
                future = self._lookups.submit(call)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(LOOP_WAIT_S):
                        await asyncio.shield(asyncio.wrap_future(future))
                if future.done():
                    return future.result()
                self._overdue = future, time.monotonic()
            self._unanswered_at_s = time.monotonic()
            return default

    def _is_stuck(self, wait_s: float) -> bool:
        if self._overdue is None:
            return False
        future, since_s = self._overdue
        left_s = since_s + wait_s - time.monotonic()
        if left_s > 0:
            concurrent.futures.wait([future], left_s)
        return not future.done()
