"""Routes for the cluster's hosts: who is there, who may join, who leaves."""

from __future__ import annotations

import asyncio

from aiohttp import web

from hostd.api.auth.admission import RequestId, identity_of
from hostd.api.route import LINES, line_of, reply, route, start_lines
from hostd.api.routes.events import add_to_event, note_about, note_change, note_failure
from hostd.api.shared_views import shared_view
from hostd.clock import Clock
from hostd.cloud.bootstrap.lab_key import lab_key_of
from hostd.config import Config
from hostd.control.access.standing import derive, end_within
from hostd.control.gpus import gpu_watch
from hostd.control.gpus.gpus import GPUViews
from hostd.control.hosts.hosts import Hosts
from hostd.control.hosts.membership import Membership
from hostd.errors import Error, InvalidError, to_problem
from hostd.ids import HostId
from hostd.model import (
    GPUInfo,
    HostAddition,
    HostAdditionEvent,
    HostChange,
    HostInfo,
    HostLoss,
    JoinOrder,
    JoinOutcome,
    JoinTokenInfo,
    JoinTokenRequest,
)
from hostd.model.hosts import LabKeyInfo, ReconnectOrder, ReconnectOutcome
from hostd.model.work import Effects
from hostd.peer import Cluster
from hostd.peer.cluster import JOIN_WAIT_S
from hostd.runtime.gpu.gpu_guard import GPUGuard
from hostd.scheduler.monitor import HostMonitor
from hostd.store import Sealer, Store


@route("GET /hosts", public=False)
async def list_hosts(store: Store, hosts: Hosts, request: web.Request) -> list[HostInfo]:
    """List the cluster's hosts."""

    async def compute() -> list[HostInfo]:
        return [hosts.info_of(row) for row in await store.hosts.all()]

    return await shared_view(request, compute)


@route("GET /gpus", public=False)
async def list_gpus(gpu_views: GPUViews, request: web.Request) -> list[GPUInfo]:
    """List GPUs and who has them.

    The list is ordered by host.
    """
    return await shared_view(request, gpu_views.gpus)


@route(
    "POST /hosts/{id}/gpus/{gpu}/resume",
    public=False,
    role="operator",
    event="resumed a GPU of host {}",
)
async def resume_gpu(
    store: Store,
    host_id: HostId,
    cluster: Cluster,
    gpu_guard: GPUGuard,
    monitor: HostMonitor,
    request: web.Request,
    ref: str,
    gpu_id: str,
) -> web.Response:
    """Take a GPU that has failed back into use."""
    add_to_event(request, f": {gpu_id}")
    await gpu_watch.resume(store, host_id, cluster, gpu_guard, monitor, ref, gpu_id)
    return reply({"id": gpu_id})


@route("GET /hosts/{id}", public=False)
async def show_host(store: Store, hosts: Hosts, ref: str) -> HostInfo:
    """Show a host.

    The path has its id, a unique prefix of that, or its name.
    """
    return hosts.info_of(await store.hosts.find(ref))


@route("GET /hosts/{id}/drain-effects", public=False, role="operator")
async def show_drain_effects(store: Store, hosts: Hosts, ref: str) -> Effects:
    """Say what a drain would do to the work on a host."""
    return Effects(notes=await hosts.guards.drain_notes((await store.hosts.find(ref)).id))


@route("PATCH /hosts/{id}", public=False, role="operator", event="changed host {}")
async def change_host(
    store: Store, hosts: Hosts, request: web.Request, ref: str, wanted: HostChange
) -> HostInfo:
    """Cordon, drain, take back or label a host."""
    old = hosts.info_of(await store.hosts.find(ref))
    new = await hosts.change(ref, wanted)
    note_change(request, "state", old.state, new.state)
    note_change(request, "reason", old.reason, new.reason)
    note_change(request, "labels", old.labels, new.labels)
    return new


@route(
    "DELETE /hosts/{id}",
    public=False,
    query=(("force", "1: also if it has the last copy of some content"),),
    grows=True,
    role="admin",
    event="removed host {}",
)
async def remove_host(
    hosts: Hosts, request: web.Request, request_id: RequestId, ref: str
) -> HostInfo:
    """Remove a host from the cluster.

    The host needs a new token to come back.
    """
    force = request.query.get("force") in ("1", "true")
    add_to_event(request, " by force" if force else "")
    return await hosts.remove(request_id, ref, force=force)


@route("POST /hosts/{id}/lost", public=False, role="admin", event="declared host {} lost")
async def lose_host(hosts: Hosts, request: web.Request, ref: str, wanted: HostLoss) -> HostInfo:
    """Declare a silent host lost: its work starts again elsewhere."""
    loss = wanted if await request.read() else HostLoss()
    add_to_event(request, f": {loss.reason}" if loss.reason else "")
    return await hosts.declare_lost(ref, loss.reason)


@route("GET /host-tokens", public=False, role="operator")
async def list_tokens(store: Store, clock: Clock) -> list[JoinTokenInfo]:
    """List join tokens.

    The list has the tokens that can still be used, without their secrets.
    """
    rows = await store.hosts.tokens(clock.wall_us())
    return [
        JoinTokenInfo(
            id=row.id,
            role=row.role,
            uses_left=row.uses_left,
            expires_at_us=row.expires_at_us,
            labels=row.labels,
        )
        for row in rows
    ]


@route("POST /host-tokens", public=False, role="admin", status=201, event="made a join token")
async def make_token(
    store: Store, clock: Clock, cluster: Cluster, request: web.Request, wanted: JoinTokenRequest
) -> JoinTokenInfo:
    """Make a join token."""
    who, now_us = identity_of(request), clock.wall_us()
    expires_at_us = end_within(who, now_us + round(wanted.valid_s * 1e6))
    token, command = await cluster.make_token(
        role=wanted.role,
        uses=wanted.uses,
        valid_s=(expires_at_us - now_us) / 1e6,
        labels=wanted.labels,
    )
    await derive(store, clock, who, token.id, "admin")
    add_to_event(request, f" for the role {wanted.role}: id {token.id}, uses {wanted.uses}")
    return JoinTokenInfo(
        id=token.id,
        role=wanted.role,
        uses_left=wanted.uses,
        expires_at_us=expires_at_us,
        labels=wanted.labels,
        token=str(token),
        command=command,
    )


@route("DELETE /host-tokens/{id}", public=False, role="admin", event="revoked join token {}")
async def drop_token(hosts: Hosts, request_id: RequestId, ref: str) -> web.Response:
    """Make a join token useless."""
    await hosts.drop_token(request_id, ref)
    return reply({"id": ref})


@route("GET /lab-key", public=False, role="operator")
async def show_lab_key(sealer: Sealer) -> LabKeyInfo:
    """Show the public SSH key with which the lab logs in to machines that it adds."""
    return LabKeyInfo(public_key=lab_key_of(sealer).public)


@route(
    "POST /host-additions",
    public=False,
    reply=HostAdditionEvent,
    media=LINES,
    role="admin",
    event="added a host over SSH",
)
async def add_host(
    config: Config,
    cluster: Cluster,
    hosts: Hosts,
    sealer: Sealer,
    request: web.Request,
    wanted: HostAddition,
) -> web.StreamResponse:
    """Install hostd on a machine over SSH and let it join."""
    # 100 ms that no other request needs.
    from hostd.cloud.bootstrap.ssh import Login, run_script  # noqa: PLC0415

    login = Login.parse(
        wanted.target,
        password=wanted.password,
        fingerprint=wanted.host_key,
        lab_key=lab_key_of(sealer),
        is_guest=wanted.role == "guest",
    )
    if wanted.users is not None and wanted.role != "guest":
        raise InvalidError(
            f"a {wanted.role} runs everybody's work, so it has no list of users",
            hint="leave out --user, or add --role guest",
        )
    loop, lines = asyncio.get_running_loop(), asyncio.Queue[str | None]()

    def tell(text: str | None) -> None:
        loop.call_soon_threadsafe(lines.put_nowait, text)

    async def add() -> HostId:
        if wanted.role == "guest":
            return await hosts.rented.add(login, wanted, tell)
        script = await cluster.join_script(role=wanted.role, labels=wanted.labels)
        known = config.data_dir / "ssh" / "known_hosts"
        before = frozenset(cluster.hosts)
        await asyncio.to_thread(run_script, login, script, known=known, line=tell)
        tell(f"waiting for the new host to connect (at most {JOIN_WAIT_S:.0f} s)")
        return await cluster.wait_new(before)

    response = await start_lines(request)
    adding = loop.create_task(add())
    adding.add_done_callback(lambda _: tell(None))
    try:
        while (text := await lines.get()) is not None:
            await response.write(line_of(HostAdditionEvent(type="line", text=text)))
        event = HostAdditionEvent(type="done", host_id=await adding)
        add_to_event(request, f" as a {wanted.role}: {event.host_id}")
        add_to_event(request, f" at {wanted.target}", is_private=True)
        note_about(request, event.host_id or "")
    except Error as error:
        note_failure(request, error)
        event = HostAdditionEvent(type="failed", text=error.text, problem=to_problem(error))
    finally:
        adding.cancel()
    await response.write(line_of(event))
    return response


@route(
    "POST /join", public=False, role="admin", here=True, event="let this host join another cluster"
)
async def join(membership: Membership, request: web.Request, wanted: JoinOrder) -> JoinOutcome:
    """Let this host join another cluster.

    Its daemon restarts as a part of that cluster.
    """
    add_to_event(request, f" at {wanted.address}", is_private=True)
    return await membership.join(wanted)


@route(
    "POST /reconnect",
    public=False,
    role="admin",
    here=True,
    event="let this host look for another one at a new address",
)
async def reconnect(
    cluster: Cluster, request: web.Request, order: ReconnectOrder
) -> ReconnectOutcome:
    """Let this host look for another one at a new address.

    This needs no leader, since there is none when all hosts have moved.
    """
    add_to_event(request, f": {order.address}", is_private=True)
    host = await cluster.find_at(order.address)
    return ReconnectOutcome(id=host.id, name=host.name)


@route(
    "POST /leave",
    public=False,
    grows=True,
    role="admin",
    here=True,
    event="let this host leave its cluster",
)
async def leave(host_id: HostId, membership: Membership) -> web.Response:
    """Let this host leave its cluster.

    This last step of ``hostd leave`` is refused as long as the host is in use. The error's field
    ``waits`` says that it is worth asking again.
    """
    await membership.leave()
    return reply({"id": host_id})
