"""Which engine of a served model takes a request, and how many engines there should be. Pure.

A request goes to the engine that has the fewest, within that engine's window (``window.py``). The
others wait in the line, where people take turns. Two kinds of request may exceed a window: that of
a person who has no other one running, and that of a conversation whose prefix the engine has.

Times are monotonic microseconds.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from hostd.functions.autoscaler import Load
from hostd.functions.models.window import Window

if TYPE_CHECKING:
    from hostd.functions.calls import Call
    from hostd.functions.container import Container
    from hostd.functions.dispatch import Pool

RESERVED_PART: Final = 9
"""One in so many of an engine's ``inputs_max`` stays outside of every window."""
BUSIER_MIN: Final = 4
"""An engine that is not full keeps a conversation while it has up to so many more than another."""
BATCH_PART: Final = 3 / 4
"""About this part of a full window is the engine's batch, and the rest waits in the engine."""
GAP_US: Final = 1_000_000
"""A backlog that vanishes for less than this is the same backlog."""
BACKLOG_MIN_US, BACKLOG_MAX_US = 1_000_000, 15_000_000
"""Another engine starts when a backlog has lasted a quarter of a start, within these bounds."""


def window_of(engine: Container) -> Window:
    """Return the window of a container of a served model."""
    if engine.window is None:
        most = engine.pool.manner.inputs_max
        engine.window = Window(most - most // RESERVED_PART)
    return engine.window


def load_of(engine: Container) -> int:
    """Return how many requests an engine has, without its probe."""
    return max(len(engine.in_flight) - window_of(engine).is_probing, 0)


class Balancer:
    """The engines of one pool. Each method is O(engines), unless it says otherwise."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._backlog_since_us: int | None = None
        self._backlog_ended_us: int | None = None

    def with_room(self) -> list[Container]:
        """Return the engines that could take one more input, whatever their windows are."""
        pool = self._pool
        return [
            each
            for each in pool.containers.values()
            if each.is_ready
            and len(each.in_flight) < pool.manner.inputs_max
            and (each.in_flight or pool.may_begin)
        ]

    def free_engine(self) -> Container | None:
        """Return the least loaded engine whose window has room.

        Among equals the oldest is taken, so that the others become idle when the load is light.
        """
        free = (each for each in self.with_room() if load_of(each) < window_of(each).size)
        return min(free, key=load_of, default=None)

    def least_crowded(self) -> Container | None:
        """Return the engine for a request that may exceed a window."""
        return min(self.with_room(), key=lambda e: load_of(e) / window_of(e).size, default=None)

    def is_first_of_person(self, call: Call) -> bool:
        """Return whether the person of a waiting request has none running. O(requests)."""
        return bool(call.person) and not any(
            entry.call.person == call.person and entry.token
            for engine in self._pool.containers.values()
            for entry in engine.in_flight.values()
        )

    def keeps_conversation(self, home: Container, free: Container) -> bool:
        """Return whether the engine that has a prefix is not much busier than the free one."""
        window, least = window_of(home), load_of(free)
        allowance = 1 + window.size // 8 if window.is_full else max(BUSIER_MIN, least // 4)
        has_room = len(home.in_flight) < self._pool.manner.inputs_max
        return has_room and load_of(home) <= min(least, window.size - 1) + allowance

    def note_backlog(self, now_us: int) -> bool:
        """Return whether there are more requests than the windows hold, and remember since when."""
        requests, room = self._requests_and_room()
        has_backlog = bool(room) and requests > room
        ended_us = self._backlog_ended_us
        if has_backlog:
            if self._backlog_since_us is None or (ended_us and now_us - ended_us > GAP_US):
                self._backlog_since_us = now_us
            self._backlog_ended_us = None
        elif ended_us is None:
            self._backlog_ended_us = now_us
        return has_backlog

    def load(self, now_us: int) -> Load:
        """Return the wanted engines in the autoscaler's terms.

        The number of waiting requests says nothing about how long they will go on coming, because
        most clients keep a fixed number open. So the time for which some have waited decides.
        """
        pool = self._pool
        if not self.note_backlog(now_us):
            return Load(running=int(bool(pool.running or pool.queued)))
        engines = self._ready()
        since_us = max(self._backlog_since_us or 0, *(window_of(e).grown_us for e in engines))
        lasting_us = min(max((pool.start_us or 0) / 4, BACKLOG_MIN_US), BACKLOG_MAX_US)
        if now_us - since_us < lasting_us:
            return Load(running=len(engines))
        requests, room = self._requests_and_room()
        return Load(running=math.ceil(len(engines) * requests / (room * BATCH_PART)))

    def _ready(self) -> list[Container]:
        return [each for each in self._pool.containers.values() if each.is_ready]

    def _requests_and_room(self) -> tuple[int, int]:
        engines = self._ready()
        requests = self._pool.queued + sum(map(load_of, engines))
        return requests, sum(window_of(each).size for each in engines)
