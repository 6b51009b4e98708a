"""The cluster's hosts: their states and labels, joining, leaving and removal."""

from __future__ import annotations

from hostd.control.holdings import StateRoots
from hostd.control.sandbox_places import TERMINATED
from hostd.control.services import Services
from hostd.errors import ConflictError
from hostd.ids import HostId
from hostd.model import (
    HostInfo,
)
from hostd.store import EndSandbox, HostRow


def _info(services: Services, row: HostRow) -> HostInfo:
    peers = services.cluster.peers
    is_connected = row.id == services.host_id or (peers is not None and row.id in peers.connected)
    view = services.store.cluster
    is_voter, is_learner = (
        row.member in view.membership.voters,
        row.member in view.membership.learners,
    )
    return HostInfo(
        id=row.id,
        name=row.name,
        address=row.address,
        role=row.role,
        state=row.state,
        joined_at_us=row.joined_at_us,
        is_connected=is_connected,
        is_leader=row.member == view.leader,
        vote="voter" if is_voter else "learner" if is_learner else "",
        reason=row.reason,
        labels=row.labels,
        drain_until_us=row.drain_until_us,
        usage=services.metrics.usage(row.id),
        version=services.cluster.versions().get(row.id, ""),
    )


async def declare_lost(services: Services, ref: str, reason: str) -> HostInfo:
    """Wait no longer for a host: its attempts and sandboxes end. It may come back as it is.

    Raises:
        ConflictError: it is connected.
    """
    host = _info(services, await services.store.hosts.find(ref))
    if host.is_connected:
        raise ConflictError(
            f"host {host.name} is connected, so it is not lost",
            hint=f"hostctl host drain {host.id} moves its work away",
        )
    why = "its host was declared lost" + (f" ({reason})" if reason else "")
    await services.attempts.declare_lost(HostId(host.id), why)
    for row in await services.store.sandboxes.all(ended=False):
        if row.host_id == host.id:
            at_us = services.clock.wall_us()
            await services.store.propose(
                EndSandbox(at_us=at_us, id=row.id, returncode=TERMINATED, reason=why)
            )
    return host


def _refuse_if_cut_off(services: Services, leaver: HostRow) -> None:
    """Somebody must be there who can take the state."""
    rows = services.cluster.hosts.values()
    others = [row for row in rows if row.id != leaver.id and row.role == "member"]
    if others and not any(_info(services, row).is_connected for row in others):
        names = ", ".join(row.name for row in others)
        raise ConflictError(
            f"no other member can be reached that would take the state of host {leaver.id}",
            hint=f"start hostd on {names}, or remove what is gone for good: hostctl host remove",
        )


async def _hand_over(services: Services) -> None:
    await services.store.barrier()
    host = await services.store.hosts.find(services.host_id)
    if host.state != "leaving":
        raise ConflictError(f"host {host.id} is {host.state}, not leaving", hint="hostd leave")
    if uses := _uses(services, host):
        raise ConflictError(f"host {host.id} has {' and '.join(uses)}", waits=True)
    await services.copies.hand_over(await StateRoots(services.store, services.clock).needed())


def _uses(services: Services, host: HostRow) -> list[str]:
    """What the cluster still has of this host."""
    containers = services.launcher.statistics().containers
    sandboxes = services.sandboxes.count
    return [
        *([f"{containers} containers"] if containers else ()),
        *([f"{sandboxes} sandboxes"] if sandboxes else ()),
        *(["a vote"] if host.member in services.store.cluster.membership.voters else ()),
    ]
