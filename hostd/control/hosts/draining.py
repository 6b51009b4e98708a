"""Empties hosts that are being drained: new containers start elsewhere, old ones end.

A container ends when it has answered the inputs that it has. What still runs at the deadline is
stopped, and its inputs run elsewhere.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from hostd.clock import scaled
from hostd.store import EMPTIED

if TYPE_CHECKING:
    from hostd.clock import Clock
    from hostd.functions.service import Scheduler
    from hostd.peer import Cluster

LOOK_EVERY_S = scaled(1.0)


async def drain_hosts(scheduler: Scheduler, cluster: Cluster, clock: Clock) -> None:
    """See to it for ever. Runs on the leader."""
    while True:
        await asyncio.sleep(LOOK_EVERY_S)
        for host in tuple(cluster.hosts.values()):
            if host.state in EMPTIED:
                is_late = clock.wall_us() >= host.drain_until_us
                scheduler.empty_host(host.id, at_once=is_late)
