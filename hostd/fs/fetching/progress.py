"""Time limits that measure silence instead of duration.

A request ends when no byte has arrived for its limit, however long it has taken. It may wait in a
queue that we cannot see, such as a thread pool or a busy link. So the progress of an earlier
request in the same ``Watchdog`` counts for the later ones too. The earlier ones are finite in
number and size, which keeps the wait for a silent source bounded.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import AsyncIterator
from contextvars import ContextVar
from dataclasses import dataclass


@dataclass(slots=True, eq=False)
class Watch:
    """The progress of one request."""

    limit_s: float
    progress_at_s: float = -math.inf
    inner: int = 0
    """The number of watches that run inside this one. Their limits apply instead of its own."""

    def note(self) -> None:
        """Record that something has arrived. Any thread may call this."""
        self.progress_at_s = time.monotonic()


_current = ContextVar[Watch | None]("watch", default=None)
_DEFAULT_LIMIT_S = 20.0


def current_watch() -> Watch:
    """Return the watch of this task, so that a source can report progress between its writes."""
    return _current.get() or Watch(_DEFAULT_LIMIT_S)


class Watchdog:
    """Ends requests that make no progress. Requests that share a queue share a watchdog."""

    def __init__(self) -> None:
        self._watches: list[Watch] = []
        """The oldest comes first."""

    @contextlib.asynccontextmanager
    async def watch(self, limit_s: float) -> AsyncIterator[Watch]:
        """End the block with the built-in TimeoutError after so long without progress."""
        loop = asyncio.get_running_loop()
        outer, watch = current_watch(), Watch(limit_s)
        timer: asyncio.TimerHandle

        def check() -> None:
            nonlocal timer
            ahead = self._watches[: self._watches.index(watch) + 1]
            left_s = max(each.progress_at_s for each in ahead) + limit_s - time.monotonic()
            if watch.inner or left_s > 0:
                timer = loop.call_later(limit_s if watch.inner else left_s, check)
            else:
                deadline.reschedule(loop.time())

        async with asyncio.timeout(None) as deadline:
            timer = loop.call_later(limit_s, check)
            self._watches.append(watch)
            token = _current.set(watch)
            outer.inner += 1
            try:
                yield watch
            finally:
                outer.inner -= 1
                outer.note()
                _current.reset(token)
                timer.cancel()
                self._remove(watch)

    def _remove(self, watch: Watch) -> None:
        position = self._watches.index(watch)
        del self._watches[position]
        for follower in self._watches[position : position + 1]:
            follower.progress_at_s = max(follower.progress_at_s, watch.progress_at_s)
