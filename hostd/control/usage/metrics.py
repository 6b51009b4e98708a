"""How busy the hosts are and were: one sample every two seconds, kept in two rings.

The leader takes the samples, from what hosts report to it and from its scheduler. It writes the
rings to a file each minute, and adds those of earlier leaders (``past.py``).
Gaps are shown as gaps.
"""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass, fields
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING

from hostd.clock import Clock
from hostd.errors import InvalidError
from hostd.log import get_logger
from hostd.model import HostUsage, MetricsHistory
from hostd.peer.reports import EVERY_S, HostReport, Reporter
from hostd.runtime.notes import read_note, write_note
from hostd.scheduler.request import SLOTS

if TYPE_CHECKING:
    from hostd.functions import Scheduler
    from hostd.ids import HostId
    from hostd.scheduler.ledger import Ledger
    from hostd.scheduler.monitor import HostMonitor

log = get_logger(__name__)

SPANS_US = {"15m": 15 * 60 * 1_000_000, "24h": 86_400 * 1_000_000}
RECENT = 15 * 60 // 2
"""15 minutes of samples as they are taken."""
PER_MINUTE = 60 // 2
DAY = 24 * 60
"""A day of one sample a minute: the mean of that minute."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """All hosts together at one moment; also the names of the series."""

    cpu_used: float
    """Busy cores."""
    memory_used_bytes: float
    inputs_running: float
    inputs_queued: float
    containers: float
    gpus_busy: float
    """GPUs times how busy each is."""
    gpus_held: float = 0
    """GPUs that work holds, wholly or in part."""


SERIES = tuple(field.name for field in fields(Sample))
_values = attrgetter(*SERIES)


class Metrics:
    """Takes the samples and keeps them."""

    def __init__(
        self,
        *,
        clock: Clock,
        scheduler: Scheduler,
        ledger: Ledger,
        monitor: HostMonitor,
        reporter: Reporter,
        host_id: HostId,
        path: Path,
    ) -> None:
        self._path = path
        self._clock = clock
        self._scheduler = scheduler
        self._ledger = ledger
        self._monitor = monitor
        self._reporter = reporter
        self._here = host_id
        self._hosts: dict[HostId, HostReport] = {}
        self._recent: deque[tuple[int, Sample]] = deque(maxlen=RECENT)
        self._day: deque[tuple[int, Sample]] = deque(maxlen=DAY)
        self._minute: list[Sample] = []
        self._rings = {"15m": self._recent, "24h": self._day}
        for span, kept in (read_note(path, dict[str, MetricsHistory]) or {}).items():
            self.merge(span, kept)

    async def run(self) -> None:
        """Take samples until cancelled."""
        try:
            while True:
                self.sample()
                if not self._minute:
                    await asyncio.to_thread(self._write, self._histories())
                await asyncio.sleep(EVERY_S)
        finally:
            # A leader may step down because its disk hangs. A daemon that stops waits for threads.
            asyncio.get_running_loop().run_in_executor(None, self._write, self._histories())

    def _histories(self) -> dict[str, MetricsHistory]:
        return {span: self.history(span) for span in self._rings}

    def _write(self, histories: dict[str, MetricsHistory]) -> None:
        try:
            write_note(self._path, histories)
        except OSError as error:
            log.warning("the charts will not outlive hostd", why=str(error))

    def merge(self, span: str, other: MetricsHistory) -> None:
        """Add the samples of an earlier daemon or leader."""
        ring = self._rings[span]
        columns = [other.series.get(name) or [0.0] * len(other.at_us) for name in SERIES]
        rows = {
            at_us: Sample(**dict(zip(SERIES, values, strict=True)))
            for at_us, *values in zip(other.at_us, *columns, strict=False)
        } | dict(ring)
        ring.clear()
        ring.extend(sorted(rows.items()))

    def sample(self) -> None:
        """Take one now."""
        self._hosts = {**self._monitor.reports, self._here: self._reporter.report()}
        reports, work = self._hosts.values(), self._scheduler.statistics()
        allocations = self._ledger.allocations.values()
        now = Sample(
            cpu_used=sum(each.cpu_used for each in reports),
            memory_used_bytes=sum(each.memory_bytes - each.memory_free_bytes for each in reports),
            inputs_running=work.inputs_running,
            inputs_queued=work.inputs_queued,
            containers=sum(SLOTS[each.held.kind] == "containers" for each in allocations),
            gpus_busy=sum(use.busy_pct for each in reports for use in each.gpu_use.values()) / 100,
            gpus_held=len({(each.host_id, gpu) for each in allocations for gpu in each.held.gpus}),
        )
        at_us = self._clock.wall_us()
        self._recent.append((at_us, now))
        self._minute.append(now)
        if len(self._minute) == PER_MINUTE:
            self._day.append((at_us, _mean(self._minute)))
            self._minute = []

    def usage(self, host_id: HostId) -> HostUsage | None:
        """What a host reported last; None: nothing lately."""
        found = self._hosts.get(host_id)
        if found is None:
            return None
        return HostUsage(**{name: getattr(found, name) for name in HostUsage.__struct_fields__})

    def bucket_problem(self, host_id: HostId) -> str:
        """Return why a guest says that it cannot read the lab's bucket, or nothing."""
        found = self._hosts.get(host_id)
        return "" if found is None else found.bucket_problem

    def history(self, span: str) -> MetricsHistory:
        """The samples of ``15m`` or ``24h``, column by column.

        Raises:
            InvalidError: another span.
        """
        rings = self._rings
        if span not in rings:
            raise InvalidError(f"span is {span[:20]!r}, there are {', '.join(rings)}")
        since_us = self._clock.wall_us() - SPANS_US[span]
        rows = [row for row in rings[span] if row[0] >= since_us]
        columns = zip(*(_values(sample) for _, sample in rows), strict=True)
        return MetricsHistory(
            at_us=[at_us for at_us, _ in rows],
            series=dict(zip(SERIES, map(list, columns), strict=False)),
        )


def _mean(samples: list[Sample]) -> Sample:
    sums = [sum(column) for column in zip(*map(_values, samples), strict=True)]
    return Sample(**{name: total / len(samples) for name, total in zip(SERIES, sums, strict=True)})
