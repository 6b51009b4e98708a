"""The curves of a job's attempts: from the state, and from their hosts while they are newer."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass
from itertools import accumulate
from typing import TYPE_CHECKING

import msgspec

from hostd.clock import Clock
from hostd.errors import Error
from hostd.ids import HostId
from hostd.model.usage import AttemptCurves
from hostd.peer import Cluster
from hostd.runtime.curve import Curve
from hostd.runtime.meter import SERVICE, Curves, CurvesOf, Meter
from hostd.store import Store

if TYPE_CHECKING:
    from hostd.ids import HostId
    from hostd.store.work.job_records import JobAttemptRow, JobRow

ATTEMPTS_MAX = 50
ASK_TIMEOUT_S = 1.0
UNRECORDED_US = 60_000_000
"""For so long after its end the host of an attempt may know more than the state."""


@dataclass(frozen=True)
class UsageCurves:
    """Gathers from the hosts what work has used over time."""

    store: Store
    clock: Clock
    host_id: HostId
    cluster: Cluster
    meter: Meter

    async def curves_of(self, job: JobRow, position: int | None) -> list[AttemptCurves]:
        """Oldest first; an attempt that ended before its first sample has none."""
        attempts = await self.store.jobs.attempts(job.id, position, limit=ATTEMPTS_MAX)
        stored = await self.store.accounting.curves([each.container_id for each in attempts])
        found = {key: msgspec.json.decode(text, type=Curve) for key, text in stored.items()}
        lately_us = self.clock.wall_us() - UNRECORDED_US
        asked: dict[HostId, list[str]] = {}
        for each in attempts:
            if not 0 < each.ended_at_us < lately_us:
                asked.setdefault(each.host_id, []).append(each.container_id)
        for newer in await asyncio.gather(*(self._ask(*each) for each in asked.items())):
            found |= newer
        return [
            _columns(job, each, found[each.container_id])
            for each in attempts
            if each.container_id in found
        ]

    async def _ask(self, host_id: HostId, container_ids: list[str]) -> dict[str, Curve]:
        if host_id == self.host_id:
            return self.meter.curves(container_ids)
        if (peers := self.cluster.peers) is not None:
            with contextlib.suppress(Error):  # The state has all but its last minutes.
                wanted = CurvesOf(container_ids)
                told = await peers.request(
                    host_id, SERVICE, wanted, Curves, timeout_s=ASK_TIMEOUT_S
                )
                return told.found
        return {}


def _columns(job: JobRow, attempt: JobAttemptRow, curve: Curve) -> AttemptCurves:
    points = curve.points
    ends_ms = accumulate(each.length_ms for each in points)
    return AttemptCurves(
        container_id=attempt.container_id,
        index=attempt.position if job.terms.array else None,
        number=attempt.number,
        rank=attempt.rank if attempt.gang else None,
        at_us=[curve.since_us + end_ms * 1_000 for end_ms in ends_ms],
        cpu=[round(each.cpu, 3) for each in points],
        memory_bytes=[round(each.memory_mib * 2**20) for each in points],
        gpu_pct=[each.gpu_pct and round(each.gpu_pct, 1) for each in points],
        gpu_memory_bytes=[
            None if each.gpu_memory_mib is None else round(each.gpu_memory_mib * 2**20)
            for each in points
        ],
    )
