"""Keeps the members of the replicated state in line with the hosts of the cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence

from hostd.errors import Error
from hostd.log import get_logger
from hostd.store.members import next_membership
from hostd.store.store import Store

log = get_logger(__name__)

CHECK_S = 1.0
UNWELL_LEADER_S = 45.0
"""A leader that still writes, but has been unwell for so long, hands over to a healthy voter."""
HUNG_LEADER_S = 20.0
"""So does one whose probe has waited this long. An idle leader has no write that would stall."""


async def keep_members(
    store: Store,
    hosts: Callable[[], Awaitable[Sequence[str]]],
    workers: Callable[[], Collection[str]] = tuple,
) -> None:
    """Run until cancelled, on every host; only the leader acts.

    Args:
        store: an open store.
        hosts: ``Store.identity`` of every host that belongs to the cluster, oldest first.
        workers: those of them that may not lead.
    """
    while True:
        await asyncio.sleep(CHECK_S)
        if store.cluster.is_leader:
            try:
                async with store.changing_members:
                    await tend_for_one_round(store, await hosts(), workers())
            except Error as error:  # Another leader, or no majority: the next round sees.
                log.info("members were not changed", reason=str(error))


async def tend_for_one_round(
    store: Store, hosts: Sequence[str], workers: Collection[str] = ()
) -> None:
    """Do the next step, and one more if it leaves two voters, of which neither may fail."""
    if await tend_members(store, hosts, workers):
        view = store.cluster
        if view.is_leader and len(view.membership.voters) == 2:
            await tend_members(store, hosts, workers)


async def tend_members(store: Store, hosts: Sequence[str], workers: Collection[str] = ()) -> bool:
    """Do the next step towards the right members, if there is one; whether there was.

    Raises:
        Error: it could not be done now.
    """
    view = store.cluster
    staying = set(hosts).difference(workers)
    if view.member not in staying and staying.intersection(view.membership.voters):
        await store.transfer_leadership()  # A removed host, or a worker, must not lead.
        return True
    states = await store.member_states()
    healthy = [e.member for e in states if e.is_well and e.member not in store.unwell_s]
    successors = staying.intersection(view.membership.voters, healthy) - {view.member}
    is_hung = store.probe_waited_s >= HUNG_LEADER_S
    if successors and (is_hung or store.unwell_s.get(view.member, 0) >= UNWELL_LEADER_S):
        await store.transfer_leadership(min(successors))
        return True
    new = next_membership(
        view.membership,
        hosts=hosts,
        silent_s={each.member: each.silent_s for each in states},
        caught_up=healthy,
        leader=view.member,
        workers=workers,
        on_etcd=store.engine == "etcd",
    )
    if new is None:
        return False
    log.info("members change", voters=new.voters, learners=new.learners)
    await store.change_members(view.membership_index, new)
    return True
