"""Finds out what the cloud is needed for: work that would wait too long, and recent shapes."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from hostd.clock import Clock
from hostd.scheduler.burst import Late
from hostd.scheduler.forecast import Future, Snapshot
from hostd.scheduler.forecaster import QUICK_S, REST_FACTOR, WORK_S_MAX
from hostd.scheduler.instance_fit import InstanceFit
from hostd.scheduler.pools import Cloud
from hostd.scheduler.queue import Queue
from hostd.scheduler.request import ALL_POOLS, AllocationRequest, Tier

RECENT_US = 30 * 60 * 1_000_000
RECENT_MAX = 50

Left = Mapping[float, Mapping[str, int]]
"""By a wait in seconds: the copies of each request that have not started by then, in order."""


class DemandWatch:
    """What one leader has seen of the queue."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.fit = InstanceFit()
        self._recent: dict[object, tuple[AllocationRequest, int]] = {}
        self._further_since: dict[str, int] = {}
        """Since when each function has wanted more containers than it has."""
        self._rests_until_us = 0

    def note(self, request: AllocationRequest) -> None:
        """A request has started, or still waits."""
        if request.constraints.passed_over:  # Spare room is for later work, with other limits.
            request = replace(request, constraints=request.constraints._replace(passed_over=()))
        key = request.owner, request.shape._replace(tier=Tier.FIRST, parent=""), request.cloud
        self._recent.pop(key, None)
        self._recent[key] = request, self._clock.wall_us()
        if len(self._recent) > RECENT_MAX:
            del self._recent[next(iter(self._recent))]

    def recent(self) -> list[AllocationRequest]:
        """One of each owner and shape of the last half hour."""
        since_us = self._clock.wall_us() - RECENT_US
        return [each for each, at_us in self._recent.values() if at_us > since_us]

    async def left(self, cloud: Cloud, queue: Queue, snapshot: Callable[[], Snapshot]) -> Left:
        """Forecast the queue for the pools' waits; nothing if needless or just done."""
        now_us = self._clock.wall_us()
        lines = [line for line in queue.lines.values() if _may_burst(line[0].request)]
        self._further_since = {
            entry.request.id: self._further_since.get(entry.request.id, now_us)
            for line in lines
            if line[0].tier is Tier.FURTHER
            for entry in line
        }
        with_data = [entry.request for line in lines for entry in line if entry.request.volumes]
        waits_s = set()
        for name, state in cloud.pools.items():
            instances = cloud.of_pool(name)
            is_full = sum(not each.idle_since_us for each in instances) >= state.pool.max
            may_launch = not is_full and state.launchable(state.left_to(""))
            if may_launch:
                waits_s.add(state.wait_s)
            if may_launch or instances:  # Those are passed over until the copying is worth it.
                copies_s = {self.fit.copy_s(each, state) for each in with_data}
                waits_s.update(state.wait_s + each for each in copies_s if each)
        if not (lines and waits_s) or self._clock.monotonic_us() < self._rests_until_us:
            return {}
        loop = asyncio.get_running_loop()
        found, took_s = await loop.run_in_executor(None, _forecast, snapshot(), sorted(waits_s))
        if took_s > QUICK_S:
            self._rests_until_us = self._clock.monotonic_us() + round(REST_FACTOR * took_s * 1e6)
        return found

    def late(self, cloud: Cloud, queue: Queue, left: Left) -> list[Late]:
        """What still waits of a forecast's rest.

        Nobody knows how long a function's inputs take: its further containers count as late only
        when it has wanted them for so long.
        """
        found, now_us = [], self._clock.wall_us()
        for key in left[min(left)] if left else ():
            if (request := queue.get(key)) is None or not _may_burst(request):
                continue
            if not self.fit.knows_data(request):
                continue
            wanted_s = (now_us - self._further_since.get(key, now_us)) / 1e6
            copies = {}
            for name, state in cloud.pools.items():
                wait_s = state.wait_s + self.fit.copy_s(request, state)
                count = min(left.get(wait_s, {}).get(key, 0), request.copies)
                if request.kind == "function" and wanted_s < state.wait_s:
                    is_first = request.tier is not Tier.FURTHER and count == request.copies
                    count = int(is_first)
                copies[name] = count
            found.append(Late(request, copies, self.fit.room_mib(request)))
        return found

    def note_late(self, queue: Queue, late: Sequence[Late]) -> None:
        """Let late jobs take instances that lack their volumes, for as long as they wait."""
        late_in = {key: pools for key, pools in self.fit.late_in.items() if queue.get(key)}
        for each in (one for one in late if one.request.volumes):
            if pools := frozenset(name for name, count in each.copies.items() if count):
                late_in[each.request.id] = pools.union(late_in.get(each.request.id, ()))
        self.fit.late_in = late_in


def _may_burst(request: AllocationRequest) -> bool:
    return ALL_POOLS not in request.constraints.avoided


def _forecast(snapshot: Snapshot, waits_s: list[float]) -> tuple[Left, float]:
    begin_s = time.thread_time()
    found = Future(snapshot).left_after(waits_s, lambda: time.thread_time() - begin_s < WORK_S_MAX)
    return found, time.thread_time() - begin_s
