"""Tells that a container was ended for what it took of this host: disk, memory or a GPU."""

from __future__ import annotations

import asyncio

from hostd.clock import Clock
from hostd.control.notify.notify_targets import targets_for
from hostd.errors import Error
from hostd.ids import new_id
from hostd.log import get_logger
from hostd.model import EventInfo
from hostd.model.allocations import HeldAllocation
from hostd.peer import Cluster
from hostd.runtime.allocation import Allocations
from hostd.store import History, Store
from hostd.store.alerts import RaiseAlert
from hostd.store.notifications import Event

log = get_logger(__name__)

QUIET_US = 3_600 * 1_000_000
"""Of an owner's containers of one name, one is told of in so long."""


async def tell_shortages(
    store: Store, clock: Clock, cluster: Cluster, history: History, allocations: Allocations
) -> None:
    """Record an event and notify the owner, for ever. A job notifies of its end by itself."""
    ended = asyncio.Queue[tuple[HeldAllocation, str]]()
    allocations.on_shortage = lambda held, text: ended.put_nowait((held, text))
    while True:
        held, text = await ended.get()
        whose = f"{held.owner}'s " if held.owner else ""
        what = f"ended {whose}{held.kind} {held.name or held.id}"
        history.record_event(
            EventInfo(
                id=new_id("ev"),
                at_us=clock.wall_us(),
                actor="hostd",
                action="End a container for lack of disk, memory or a GPU",
                text=f"{what} for lack of disk, memory or a GPU",
                private_text=f"{what}: {text}",
                owner=held.owner,
                user=held.owner,
                target=held.id,
                outcome="done",
                request="",
            )
        )
        if held.kind != "job" and not cluster.is_guest:
            try:
                await _notify(store, clock, held, text)
            except Error as error:
                log.warning("an owner is not notified", container=held.id, why=str(error))


async def _notify(store: Store, clock: Clock, held: HeldAllocation, text: str) -> None:
    now_us = clock.wall_us()
    default = await store.notifications.default_of(held.owner)
    name = held.name or held.kind
    await store.propose(
        RaiseAlert(
            at_us=now_us,
            key=f"shortage {held.owner} {name}",
            event=Event("failed", held.id, name, held.owner, text, None, now_us, "container"),
            targets=tuple(each.text for each in targets_for("failed", (), default)),
            quiet_us=QUIET_US,
        )
    )
