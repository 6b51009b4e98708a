"""Measures what the containers of this host hold and use, and records it in the state.

Each host counts its own work, from the moment at which an allocation is entered in its table until
it leaves it: the shortest job counts, and a change of the leader loses nothing. A daemon that is
killed loses what ended in its last seconds; what still runs is counted on by the next one.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from hostd.clock import Clock, scaled
from hostd.errors import Error
from hostd.log import get_logger
from hostd.runtime.activity import Activity
from hostd.runtime.curve import Curve
from hostd.runtime.gpu.hand_meter import HandMeter
from hostd.store.lab.accounting import Reading, RecordReadings

if TYPE_CHECKING:
    from hostd.ids import HostId
    from hostd.model import GPUUse
    from hostd.model.hosts import GPUHandUse, GPUHold
    from hostd.peer import Peers
    from hostd.runtime.allocation import Allocation
    from hostd.store import Store

log = get_logger(__name__)

SERVICE = "meter.curves"
SAMPLE_S = 2.0
RECORD_S = scaled(60.0)
RECORD_ENDED_S = 4.0
"""What has ended is recorded so soon: no later daemon could make up for it."""
RECORD_TIMEOUT_S = 2.0
BATCH = 100
"""Readings in one command, or between two turns of the event loop."""
ENDED_MAX = 100_000
"""Kept while the state cannot be written, as when the lab has no majority."""


class CurvesOf(msgspec.Struct, frozen=True):
    """Asks a host for the curves of containers that it runs."""

    container_ids: list[str]


class Curves(msgspec.Struct, frozen=True):
    """The answer, by container."""

    found: dict[str, Curve]


@dataclass(slots=True)
class _Entry:
    """An allocation that is being counted."""

    allocation: Allocation
    since_us: int
    is_dated: bool = False
    gpu_busy_sum: float = 0.0
    gpus_lost_sum: float = 0.0
    gpu_samples: int = 0
    curve: Curve | None = None
    points_recorded: int = 0
    activity: Activity | None = None
    oom_kills: int = 0


class Meter:
    """Follows the table of ``Allocations``."""

    def __init__(
        self, store: Store, clock: Clock, gpu_use: Callable[[], Mapping[str, GPUUse]]
    ) -> None:
        self._store = store
        self._clock = clock
        self._gpu_use = gpu_use
        self.hand_uses: Callable[[], Sequence[GPUHandUse]] = tuple
        self._by_hand = HandMeter()
        self._open: dict[str, _Entry] = {}
        self._ended: deque[tuple[Reading, Curve | None]] = deque()
        self._recording = asyncio.Lock()

    def offer(self, peers: Peers) -> None:
        """Let the leader ask for curves that are newer than those in the state."""

        async def answer(_host: HostId, wanted: CurvesOf) -> Curves:
            return Curves(self.curves(wanted.container_ids))

        peers.answer(SERVICE, CurvesOf, answer)

    def curves(self, container_ids: Sequence[str]) -> dict[str, Curve]:
        """Of those of the containers that run here, or whose end is not recorded yet."""
        known = {reading.id: curve for reading, curve in self._ended if curve is not None}
        known |= {key: each.curve for key, each in self._open.items() if each.curve is not None}
        return {key: known[key] for key in container_ids if key in known}

    def idle_jobs(self) -> dict[str, float]:
        """Return for how many seconds the container of each idle job has been so."""
        known = ((key, each.activity) for key, each in self._open.items())
        return {key: activity.idle_s for key, activity in known if activity and activity.idle_s}

    def oom_kills(self) -> dict[str, int]:
        """Return how many processes of each running job were killed for lack of memory."""
        return {key: each.oom_kills for key, each in self._open.items() if each.oom_kills}

    def begin(self, allocation: Allocation) -> None:
        """Count an allocation; one that is adopted may come twice."""
        entry = _Entry(allocation, self._clock.wall_us())
        self._open.setdefault(allocation.id, entry).allocation = allocation

    def end(self, allocation_id: str) -> None:
        """An allocation has left the table."""
        if (entry := self._open.pop(allocation_id, None)) is None:
            return
        if len(self._ended) < ENDED_MAX:
            self._ended.append((self._read(entry, has_ended=True), entry.curve))
        else:
            log.warning("usage is not counted: the state takes none", container=allocation_id)

    async def run(self) -> None:
        """Sample and record until cancelled. A host without containers writes nothing."""
        recorded_s = ended_s = time.monotonic()
        while True:
            await asyncio.sleep(SAMPLE_S)
            await self.sample()
            now_s = time.monotonic()
            if now_s - recorded_s >= RECORD_S:
                recorded_s = ended_s = now_s
                await self.record()
            elif now_s - ended_s >= RECORD_ENDED_S:
                ended_s = now_s
                await self.record(only_ended=True)

    async def sample(self) -> None:
        """Look at the GPUs that are held, and add a point to the curve of each job."""
        self._by_hand.sample(self.hand_uses(), self._clock.wall_us())
        for number, entry in enumerate(tuple(self._open.values()), 1):
            held, container = entry.allocation.held, entry.allocation.container
            if container is None or not container.is_running:
                continue
            self._date(entry)
            gpu_pct, gpu_memory_bytes = self._sample_gpus(entry)
            if held.kind == "job":
                curve = entry.curve = entry.curve or await self._first_curve(entry)
                usage = container.usage()
                entry.oom_kills = container.cgroup.oom_kills()
                curve.add(
                    self._clock.wall_us(),
                    cpu_s=usage.cpu_s,
                    memory_bytes=usage.memory_bytes,
                    gpu_pct=gpu_pct,
                    gpu_memory_bytes=gpu_memory_bytes,
                )
                entry.activity = entry.activity or Activity(time.monotonic(), usage.cpu_s)
                # A GPU of which the driver tells nothing may be busy.
                is_gpu_busy = bool(held.gpus) and gpu_pct != 0
                entry.activity.add(time.monotonic(), cpu_s=usage.cpu_s, is_gpu_busy=is_gpu_busy)
            if number % BATCH == 0:
                await asyncio.sleep(0)

    def _date(self, entry: _Entry) -> None:
        """A container of an earlier daemon is older than its entry."""
        container = entry.allocation.container
        if not entry.is_dated and container is not None and container.is_running:
            entry.is_dated = True
            entry.since_us = min(entry.since_us, self._clock.wall_us() - _age_us(container.pid))

    def _sample_gpus(self, entry: _Entry) -> tuple[float | None, int | None]:
        latest, allocation = self._gpu_use(), entry.allocation
        uses: Sequence[GPUUse | GPUHold] = allocation.gpu_holds
        if not (allocation.gpu_part_mib or allocation.gpus_lost):
            uses = [latest[gpu] for gpu in allocation.held.gpus if gpu in latest]
        if not uses:
            return None, None
        busy_pct = sum(use.busy_pct for use in uses) / len(uses)
        entry.gpu_busy_sum += busy_pct / 100
        entry.gpus_lost_sum += allocation.gpus_lost
        entry.gpu_samples += 1
        return busy_pct, sum(use.memory_used_bytes for use in uses)

    async def _first_curve(self, entry: _Entry) -> Curve:
        """What an earlier daemon has recorded, or an empty one."""
        for text in (await self._store.accounting.curves([entry.allocation.id])).values():
            return msgspec.json.decode(text, type=Curve)
        return Curve(entry.since_us, entry.since_us)

    def _read(self, entry: _Entry, *, has_ended: bool = False) -> Reading:
        held, container = entry.allocation.held, entry.allocation.container
        self._date(entry)
        if not entry.gpu_samples:
            self._sample_gpus(entry)
        return Reading(
            id=held.id,
            owner=held.owner,
            kind=held.kind,
            cores=held.cpu,
            gpus=entry.allocation.gpu_count - entry.gpus_lost_sum / (entry.gpu_samples or 1),
            since_us=entry.since_us,
            until_us=entry.allocation.ended_at_us or self._clock.wall_us(),
            cpu_s=0.0 if container is None else container.usage().cpu_s,
            gpu_busy=entry.gpu_busy_sum / (entry.gpu_samples or 1),
            has_ended=has_ended,
        )

    async def record(self, *, only_ended: bool = False) -> None:
        """Write down what is not yet; what the state does not take now is left for later."""
        if not only_ended and len(self._ended) < ENDED_MAX:
            self._ended.extend((each, None) for each in self._by_hand.take())
        if not (self._ended or self._open):
            return
        try:
            async with asyncio.timeout(RECORD_TIMEOUT_S), self._recording:
                while batch := list(islice(self._ended, BATCH)):
                    await self._propose(batch)
                    for _ in batch:
                        self._ended.popleft()
                keys = [] if only_ended else list(self._open)
                for first in range(0, len(keys), BATCH):
                    await self._record_open(keys[first : first + BATCH])
        except (Error, TimeoutError) as error:
            log.info("usage is recorded later", why=str(error) or "the state did not answer")

    async def _record_open(self, keys: Sequence[str]) -> None:
        entries = [self._open[key] for key in keys if key in self._open]
        # The curve of a long job gets a new point, and is written, only a few times an hour.
        await self._propose([(self._read(each), _if_grown(each)) for each in entries])
        for entry in entries:
            entry.gpu_busy_sum, entry.gpu_samples = 0.0, 0
            entry.gpus_lost_sum = 0.0
            entry.points_recorded = len(entry.curve.points) if entry.curve is not None else 0

    async def _propose(self, batch: Sequence[tuple[Reading, Curve | None]]) -> None:
        curves = ((each.id, msgspec.json.encode(curve).decode()) for each, curve in batch if curve)
        await self._store.propose(
            RecordReadings(
                at_us=self._clock.wall_us(),
                readings=tuple(reading for reading, _ in batch),
                curves=tuple(curves),
            )
        )


def _if_grown(entry: _Entry) -> Curve | None:
    curve = entry.curve
    return curve if curve is not None and len(curve.points) != entry.points_recorded else None


def _age_us(pid: int) -> int:
    """How long ago a process started; 0 if it is gone."""
    try:
        ticks = int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[19])
    except OSError:
        return 0
    age_s = time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")
    return round(age_s * 1e6)
