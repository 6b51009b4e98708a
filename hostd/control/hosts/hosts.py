"""The cluster's hosts: their states and labels, joining, leaving and removal."""

from __future__ import annotations

import asyncio

from hostd.control.objects.repeats import repeatable
from hostd.control.services import Services
from hostd.control.storage.holdings import StateRoots
from hostd.control.work.sandbox_places import TERMINATED
from hostd.errors import ConflictError
from hostd.ids import HostId
from hostd.model import HostChange, HostInfo, JoinOrder, JoinOutcome
from hostd.peer import JoinToken, mark_leaving, request_join, save_pending
from hostd.store import EMPTIED, DropToken, EndSandbox, HostRow, LabelHost, SetHostState


def info_of(services: Services, row: HostRow) -> HostInfo:
    """A host as the API shows it."""
    peers = services.cluster.peers
    is_connected = row.id == services.host_id or (peers is not None and row.id in peers.connected)
    hello = peers.hello_of(row.id) if peers is not None else None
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
        version=hello.version if hello else services.cluster.versions().get(row.id, ""),
    )


async def change(services: Services, ref: str, wanted: HostChange) -> HostInfo:
    """Cordon, drain, let go, take back or label a host."""
    host = await services.store.hosts.find(ref)
    now_us = services.clock.wall_us()
    if wanted.labels:
        await services.store.propose(LabelHost(at_us=now_us, id=host.id, labels=wanted.labels))
    if wanted.state is not None:
        if wanted.state == "leaving":
            _refuse_if_cut_off(services, host)
        is_emptied = wanted.state in EMPTIED
        until_us = now_us + round(wanted.drain_deadline_s * 1e6) if is_emptied else 0
        await services.store.propose(
            SetHostState(
                at_us=now_us,
                id=host.id,
                state=wanted.state,
                reason=wanted.reason,
                drain_until_us=until_us,
            )
        )
    await services.cluster.refresh()  # The next request counts on the labels and the cordon.
    return info_of(services, await services.store.hosts.find(host.id))


@repeatable
async def remove(services: Services, request_id: str, ref: str) -> HostInfo:
    """Take a host out of the cluster; it may not come back without a new token."""
    host = await services.store.hosts.find(ref)
    if len(await services.store.hosts.all()) == 1:
        raise ConflictError(f"host {host.id} is the only one of its cluster")
    await services.cluster.remove(host, request_id, info_of(services, host))
    return info_of(services, host)


@repeatable
async def drop_token(services: Services, request_id: str, token_id: str) -> None:
    """Make a join token useless."""
    command = DropToken(at_us=services.clock.wall_us(), id=token_id)
    await services.store.propose_once(command, request_id)


async def declare_lost(services: Services, ref: str, reason: str) -> HostInfo:
    """Wait no longer for a host: its attempts and sandboxes end. It may come back as it is.

    Raises:
        ConflictError: it is connected.
    """
    host = info_of(services, await services.store.hosts.find(ref))
    if host.is_connected:
        raise ConflictError(
            f"host {host.name} is connected, so it is not lost",
            hint=f"hostctl host drain {host.id} moves its work away",
        )
    why = "its host was declared lost" + (f" ({reason})" if reason else "")
    await services.attempts.declare_lost(HostId(host.id), why)
    if await services.store.jobs.open_on(host.id):
        (await services.jobs.ready()).lose_host(HostId(host.id), why)
        await services.jobs.written()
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
    if others and not any(info_of(services, row).is_connected for row in others):
        names = ", ".join(row.name for row in others)
        raise ConflictError(
            f"no other member can be reached that would take the state of host {leaver.id}",
            hint=f"start hostd on {names}, or remove what is gone for good: hostctl host remove",
        )


async def join(services: Services, order: JoinOrder) -> JoinOutcome:
    """Let this host join another cluster; its daemon restarts as a part of it."""
    hosts = await services.store.hosts.all()
    is_free = services.cluster.was_removed
    if len(hosts) > 1 and not is_free:
        raise ConflictError(
            f"host {services.host_id} belongs to a cluster of {len(hosts)} hosts already",
            hint="hostd leave takes it out, without losing anything",
        )
    if not (order.discard_state or is_free) and (images := await services.store.images.all()):
        raise ConflictError(
            f"host {services.host_id} has {len(images)} images, which would be put aside",
            hint="if nobody needs what it has: hostd join --discard-state",
        )
    token = JoinToken.parse(order.token)
    peer = services.config.peer
    pending = await asyncio.to_thread(
        request_join,
        order.address,
        token,
        listen=peer.listen,
        advertise=peer.advertise,
        engine=services.store.engine,
    )
    await asyncio.to_thread(save_pending, services.config.data_dir, pending)
    services.restart()
    admitted = pending.reply
    return JoinOutcome(
        id=admitted.host_id, cluster_id=admitted.cluster_id, role=admitted.role, name=admitted.name
    )


async def leave(services: Services) -> None:
    """Take this host out of its cluster; ConflictError as long as it is in use."""
    if not services.cluster.was_removed:
        await _hand_over(services)
    # First the mark: a host that crashes in between has nothing that others lack.
    await asyncio.to_thread(mark_leaving, services.config.data_dir)
    if not services.cluster.was_removed:
        await services.cluster.leave()
    services.restart()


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
    jobs = services.job_agent.count
    return [
        *([f"{containers} containers"] if containers else ()),
        *([f"{jobs} jobs"] if jobs else ()),
        *([f"{sandboxes} sandboxes"] if sandboxes else ()),
        *(["a vote"] if host.member in services.store.cluster.membership.voters else ()),
    ]
