"""Makes forecasts when somebody asks: in a thread, in bounded time, and not too often."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection

from hostd.clock import Clock
from hostd.ids import HostId
from hostd.model.allocations import StartRange
from hostd.scheduler.forecast import Forecast, Future, Snapshot

WORK_S_MAX = 0.1
"""Processor time for the passes of one forecast; requests that start later get a coarse one."""
REST_FACTOR = 30
"""After a forecast, the next is begun no sooner than so many times its processor time later."""
QUICK_S = 0.01
"""A forecast that takes less is made anew after each change."""
OLD_S = 60.0
"""A forecast of this age is not told while a new one is under way."""
WAIT_S = 0.5
"""For one that is under way, when the last says nothing of what is asked."""


class Forecaster:
    """The latest forecast, which is renewed while it is asked for."""

    def __init__(self, snapshot: Callable[[], Snapshot], clock: Clock) -> None:
        self.is_stale = True
        """The queue or the ledger has changed since the last snapshot."""
        self._snapshot = snapshot
        self._clock = clock
        self._found: dict[str, Forecast] = {}
        self._took_s = 0.0
        self._begun_us = 0
        self._making: asyncio.Future[tuple[dict[str, Forecast], float]] | None = None

    async def ranges(self, request_ids: Collection[str]) -> dict[str, StartRange]:
        """A range for each of these waiting requests."""
        if not request_ids:
            return {}
        await self._renew(request_ids)
        now_us = self._clock.wall_us()
        new = StartRange(earliest_us=now_us, latest_us=None, cause="it has just been queued")
        return {
            key: _not_before(self._found[key].range, now_us) if key in self._found else new
            for key in request_ids
        }

    async def hosts(self, request_ids: Collection[str]) -> dict[str, tuple[HostId, ...]]:
        """Return where these waiting requests are expected to start, the earliest first."""
        if request_ids:
            await self._renew(request_ids)
        wanted = set(request_ids)
        return {key: each.hosts for key, each in self._found.items() if key in wanted}

    async def _renew(self, request_ids: Collection[str]) -> None:
        self._collect()
        rested_s = (self._clock.monotonic_us() - self._begun_us) / 1e6
        is_quick = self._took_s < QUICK_S
        is_due = self.is_stale and (is_quick or rested_s >= REST_FACTOR * self._took_s)
        if is_due and self._making is None:
            self.is_stale, self._begun_us = False, self._clock.monotonic_us()
            self._making = asyncio.get_running_loop().run_in_executor(None, _make, self._snapshot())
        is_known = any(key in self._found for key in request_ids)
        if self._making is not None and (is_quick or not is_known or rested_s > OLD_S):
            await asyncio.wait([self._making], timeout=WAIT_S)
            self._collect()

    def _collect(self) -> None:
        if (making := self._making) is not None and making.done():
            self._making = None
            self._found, self._took_s = making.result()


def _make(snapshot: Snapshot) -> tuple[dict[str, Forecast], float]:
    begin_s = time.thread_time()
    found = Future(snapshot).run(lambda: time.thread_time() - begin_s < WORK_S_MAX)
    return found, time.thread_time() - begin_s


def _not_before(told: StartRange, now_us: int) -> StartRange:
    latest_us = None if told.latest_us is None else max(told.latest_us, now_us)
    return StartRange(
        earliest_us=max(told.earliest_us, now_us), latest_us=latest_us, cause=told.cause
    )
