"""Takes back the tasks that were placed on a host in the seconds before it was found unwell."""

from __future__ import annotations

import asyncio
from typing import Final

from hostd.clock import Clock, scaled
from hostd.errors import Error
from hostd.jobs.controller import JobController
from hostd.log import get_logger
from hostd.scheduler.monitor import HostMonitor
from hostd.store import Store

log = get_logger(__name__)

CHECK_EVERY_S: Final = scaled(2.0)
STUCK_S: Final = 20.0


async def requeue_stuck_starts(
    store: Store, clock: Clock, monitor: HostMonitor, jobs: JobController
) -> None:
    """Run on the leader until cancelled. An attempt that its host has begun stays there."""
    while True:
        await asyncio.sleep(CHECK_EVERY_S)
        before_us = clock.wall_us() - STUCK_S * 1e6
        for host_id, report in monitor.reports.items():
            why = monitor.why_avoided(host_id)
            if not why or report.allocations is None:
                continue
            held = {each.id for each in report.allocations}
            stuck = {
                row.container_id
                for row in await store.jobs.open_on(host_id)
                if not row.began_at_us and row.started_at_us < before_us
            }
            try:
                (await jobs.ready()).lose_attempts(stuck - held, f"its host is {why}")
            except Error as error:
                log.warning("tasks stay on an unwell host", host=host_id, why=str(error))
