"""Records a new layout when hosts come or go, or their capacity changes. The leader runs it."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from hostd.clock import scaled
from hostd.errors import Error
from hostd.log import get_logger
from hostd.peer.storage.counting import CopyCounter
from hostd.peer.storage.holders import Holders, ask_all
from hostd.peer.storage.layout import assign, has_drifted
from hostd.store.files.storage_layout import Layout, SetStorageLayout

if TYPE_CHECKING:
    from hostd.clock import Clock
    from hostd.store import Store

log = get_logger(__name__)

WATCH_S: Final = 0.25
CAPACITIES_EVERY_S: Final = scaled(300.0)
RETRY_S: Final = 5.0


async def keep_layout(store: Store, clock: Clock, holders: Holders, counter: CopyCounter) -> None:
    """Keep the layout up to date until cancelled. A host that was always alone needs none."""
    placements, seen, due_s = holders.placements, None, 0.0
    while True:
        await asyncio.sleep(WATCH_S)
        if placements.cluster.peers is None:
            continue
        last = counter.last
        is_counted = len(placements.members()) == 1 or (last is not None and not last.away)
        news = placements.staying(), placements.present(), placements.replicas, is_counted
        if news != seen or time.monotonic() > due_s:
            seen, is_whole = news, False
            try:
                is_whole = await update_layout(store, clock, holders, is_counted=is_counted)
            except Error as error:
                log.warning("the layout of the store stays as it is", why=str(error))
            due_s = time.monotonic() + (CAPACITIES_EVERY_S if is_whole else RETRY_S)


async def update_layout(store: Store, clock: Clock, holders: Holders, *, is_counted: bool) -> bool:
    """Record the layout if it differs. Return whether all connected hosts have answered."""
    placements, earlier = holders.placements, await store.storage_layout.get()
    hosts = placements.staying()
    capacities = (
        {e: size for e, size in earlier.capacities.items() if e in hosts} if earlier else {}
    )
    summaries = await ask_all(asked := hosts & placements.present(), holders.summary)
    for host, summary in summaries.items():
        if summary.is_capacity_set or has_drifted(capacities.get(host, 0), summary.capacity_bytes):
            capacities[host] = summary.capacity_bytes
    layout = Layout(
        replicas=placements.replicas,
        capacities=capacities,
        owners=assign(earlier.owners if earlier else (), capacities, placements.replicas),
        is_counted=is_counted or (earlier is not None and earlier.is_counted),
    )
    if layout != earlier:
        await store.propose(SetStorageLayout(at_us=clock.wall_us(), layout=layout))
    await placements.current()
    return len(summaries) == len(asked)
