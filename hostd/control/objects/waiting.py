"""Requests that wait until another request changed something: woken, never polling.

All requests of a cluster are served on its leader, so whoever makes a change can wake those who
wait for it. Rules that make it right:

- who waits takes its place *before* it looks, so no change falls between looking and waiting;
- a change wakes as many as it can serve, the longest waiting first, not all of them;
- who leaves, served or cancelled, wakes the next: a wake-up is never lost with its receiver, and
  one too many costs a look.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable


class Waiters:
    """Who waits for what; on one event loop."""

    def __init__(self) -> None:
        self._places: dict[Hashable, OrderedDict[asyncio.Future[None], None]] = {}
        self._is_closed = False

    def close(self) -> None:
        """Let everybody look once more and leave: the daemon stops, its clients ask again."""
        self._is_closed = True
        for key in list(self._places):
            self.wake(key)

    def wake(self, key: Hashable, count: int | None = None) -> None:
        """Wake those who wait for this, at most ``count`` of them."""
        places = self._places.get(key)
        while places and count != 0:
            place, _ = places.popitem(last=False)
            if not place.done():
                place.set_result(None)
                count = None if count is None else count - 1

    async def until[T](
        self, key: Hashable, look: Callable[[], Awaitable[T | None]], *, timeout_s: float
    ) -> T | None:
        """What ``look`` finds, asked again after each wake-up; None when the time is over."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        try:
            while True:
                place: asyncio.Future[None] = loop.create_future()
                places = self._places.setdefault(key, OrderedDict())
                places[place] = None
                try:
                    found = await look()
                    left_s = deadline - loop.time()
                    if found is not None or left_s <= 0 or self._is_closed:
                        return found
                    await asyncio.wait([place], timeout=left_s)
                finally:
                    places.pop(place, None)
        finally:
            self.wake(key, 1)
            if not self._places.get(key, True):
                del self._places[key]
