"""What becomes of sandboxes when their host is lost or emptied.

A sandbox belongs to one host from its start to its end. That host has its life in hand and writes
its end into the state; the leader chooses the host, and ends the records of those that nobody can
reach for long. A host that comes back later ends what the state says has ended.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import TYPE_CHECKING

from hostd.clock import scaled
from hostd.errors import Error, TimeoutError
from hostd.ids import HostId
from hostd.store import EMPTIED, EndSandbox, ExpireImages

if TYPE_CHECKING:
    from hostd.clock import Clock
    from hostd.peer import Cluster
    from hostd.runtime.patience import Patience
    from hostd.store import Store

LOOK_EVERY_S = scaled(2.0)
LOST_S = 300.0
"""A host may be away for its patience, and at least so long, before its sandboxes count as ended:
nothing starts in their place."""
TERMINATED = 137


async def keep_sandboxes(
    store: Store, cluster: Cluster, clock: Clock, patience_of: Callable[[HostId], Patience]
) -> None:
    """End those of lost and emptied hosts and expire snapshots, for ever. Runs on the leader."""
    loop = asyncio.get_running_loop()
    seen_at: dict[HostId, float] = {}
    while True:
        now = loop.time()
        here = {cluster.host_id, *(cluster.peers.connected if cluster.peers is not None else ())}
        seen_at.update(dict.fromkeys(here, now))
        for row in await store.sandboxes.all(ended=False):
            host = cluster.hosts.get(row.host_id)
            reason = ""
            if host is None:
                reason = "its host was removed from the cluster"
            elif host.state in EMPTIED and clock.wall_us() >= host.drain_until_us:
                reason = "its host is drained"
            elif (away_s := now - seen_at.setdefault(row.host_id, now)) > LOST_S:
                age_s = (clock.wall_us() - row.created_at_us) / 1e6 - away_s
                if away_s > patience_of(row.host_id).wait_s(age_s):
                    reason = f"its host was away for {away_s:.0f} s"
            if reason:
                end = EndSandbox(
                    at_us=clock.wall_us(), id=row.id, returncode=TERMINATED, reason=reason
                )
                with contextlib.suppress(TimeoutError):  # Then at the next look.
                    await store.propose(end)
        if await store.images.any_expired(clock.wall_us()):
            with contextlib.suppress(Error):  # No majority or no space: at the next look.
                await store.propose(ExpireImages(at_us=clock.wall_us()))
        await asyncio.sleep(LOOK_EVERY_S)
