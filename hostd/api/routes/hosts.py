"""Routes for the cluster's hosts: who is there, who may join, who leaves."""

from __future__ import annotations

import asyncio

from aiohttp import web

from hostd.api.auth.admission import identity_of, request_id_of
from hostd.api.route import LINES, V1, Route, body_of, line_of, reply, reply_list, start_lines
from hostd.api.services import services_of
from hostd.control.access.standing import derive, end_within
from hostd.control.gpus import gpu_watch
from hostd.control.gpus.gpus import gpus
from hostd.control.hosts import hosts
from hostd.errors import Error, to_problem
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
from hostd.model.hosts import ReconnectOrder, ReconnectOutcome


async def list_hosts(request: web.Request) -> web.Response:
    """GET /api/v1/hosts."""
    services = services_of(request)
    return reply_list([hosts.info_of(services, row) for row in await services.store.hosts.all()])


async def list_gpus(request: web.Request) -> web.Response:
    """GET /api/v1/gpus: all GPUs of the cluster, host by host."""
    return reply_list(await gpus(services_of(request)))


async def resume_gpu(request: web.Request) -> web.Response:
    """POST /api/v1/hosts/{id}/gpus/{gpu}/resume."""
    gpu_id = request.match_info["gpu"]
    await gpu_watch.resume(services_of(request), request.match_info["id"], gpu_id)
    return reply({"id": gpu_id})


async def show_host(request: web.Request) -> web.Response:
    """GET /api/v1/hosts/{id}: by id, unique prefix or name."""
    services = services_of(request)
    return reply(hosts.info_of(services, await services.store.hosts.find(request.match_info["id"])))


async def change_host(request: web.Request) -> web.Response:
    """PATCH /api/v1/hosts/{id}: cordon, drain, let go, take back, label."""
    wanted = await body_of(request, HostChange)
    return reply(await hosts.change(services_of(request), request.match_info["id"], wanted))


async def remove_host(request: web.Request) -> web.Response:
    """DELETE /api/v1/hosts/{id}: it may not come back without a new token."""
    services, request_id = services_of(request), await request_id_of(request)
    return reply(await hosts.remove(services, request_id, request.match_info["id"]))


async def lose_host(request: web.Request) -> web.Response:
    """POST /api/v1/hosts/{id}/lost: nothing waits for it any more."""
    services = services_of(request)
    loss = await body_of(request, HostLoss) if await request.read() else HostLoss()
    return reply(await hosts.declare_lost(services, request.match_info["id"], loss.reason))


async def list_tokens(request: web.Request) -> web.Response:
    """GET /api/v1/host-tokens: those that can still be used, without their secrets."""
    services = services_of(request)
    rows = await services.store.hosts.tokens(services.clock.wall_us())
    return reply_list(
        [
            JoinTokenInfo(
                id=row.id,
                role=row.role,
                uses_left=row.uses_left,
                expires_at_us=row.expires_at_us,
                labels=row.labels,
            )
            for row in rows
        ]
    )


async def make_token(request: web.Request) -> web.Response:
    """POST /api/v1/host-tokens."""
    services = services_of(request)
    wanted = await body_of(request, JoinTokenRequest)
    who, now_us = identity_of(request), services.clock.wall_us()
    expires_at_us = end_within(who, now_us + round(wanted.valid_s * 1e6))
    token, command = await services.cluster.make_token(
        role=wanted.role,
        uses=wanted.uses,
        valid_s=(expires_at_us - now_us) / 1e6,
        labels=wanted.labels,
    )
    await derive(services, who, token.id, "admin")
    return reply(
        JoinTokenInfo(
            id=token.id,
            role=wanted.role,
            uses_left=wanted.uses,
            expires_at_us=expires_at_us,
            labels=wanted.labels,
            token=str(token),
            command=command,
        ),
        status=201,
    )


async def drop_token(request: web.Request) -> web.Response:
    """DELETE /api/v1/host-tokens/{id}."""
    services, request_id = services_of(request), await request_id_of(request)
    await hosts.drop_token(services, request_id, request.match_info["id"])
    return reply({"id": request.match_info["id"]})


async def add_host(request: web.Request) -> web.StreamResponse:
    """POST /api/v1/host-additions: JSON lines of HostAdditionEvent."""
    # 100 ms that no other request needs.
    from hostd.cloud.bootstrap.ssh import Login, run_script  # noqa: PLC0415

    services = services_of(request)
    wanted = await body_of(request, HostAddition)
    login = Login.parse(wanted.target, password=wanted.password, fingerprint=wanted.host_key)
    script = await services.cluster.join_script(role=wanted.role, labels=wanted.labels)
    known = services.config.data_dir / "ssh" / "known_hosts"
    before = frozenset(services.cluster.hosts)
    loop, lines = asyncio.get_running_loop(), asyncio.Queue[str | None]()

    def tell(text: str | None) -> None:
        loop.call_soon_threadsafe(lines.put_nowait, text)

    def work() -> None:
        try:
            run_script(login, script, known=known, line=tell)
        finally:
            tell(None)

    response = await start_lines(request)
    installing = loop.run_in_executor(None, work)
    while (text := await lines.get()) is not None:
        await response.write(line_of(HostAdditionEvent(type="line", text=text)))
    try:
        await installing
        host_id = await services.cluster.wait_new(before)
        event = HostAdditionEvent(type="done", host_id=host_id)
    except Error as error:
        event = HostAdditionEvent(type="failed", text=error.text, problem=to_problem(error))
    await response.write(line_of(event))
    return response


async def join(request: web.Request) -> web.Response:
    """POST /api/v1/join: this host joins another cluster; its daemon restarts as a part of it."""
    return reply(await hosts.join(services_of(request), await body_of(request, JoinOrder)))


async def reconnect(request: web.Request) -> web.Response:
    """POST /api/v1/reconnect: it needs no leader, since there is none when all hosts have moved."""
    order = await body_of(request, ReconnectOrder)
    host = await services_of(request).cluster.find_at(order.address)
    return reply(ReconnectOutcome(id=host.id, name=host.name))


async def leave(request: web.Request) -> web.Response:
    """POST /api/v1/leave: the last step of ``hostd leave``; refused as long as this host is in use.

    The error's field ``waits`` says that it is worth asking again.
    """
    services = services_of(request)
    await hosts.leave(services)
    return reply({"id": services.host_id})


ROUTES = (
    Route("GET", V1 + "/hosts", list_hosts, "List the cluster's hosts", reply=HostInfo, many=True),
    Route("GET", V1 + "/gpus", list_gpus, "List GPUs and who has them", reply=GPUInfo, many=True),
    Route(
        "POST",
        V1 + "/hosts/{id}/gpus/{gpu}/resume",
        resume_gpu,
        "Take a GPU that has failed back into use",
        role="operator",
    ),
    Route("GET", V1 + "/hosts/{id}", show_host, "Show a host", reply=HostInfo),
    Route(
        "PATCH",
        V1 + "/hosts/{id}",
        change_host,
        "Cordon, drain, take back or label a host",
        request=HostChange,
        reply=HostInfo,
        role="operator",
    ),
    Route(
        "DELETE",
        V1 + "/hosts/{id}",
        remove_host,
        "Remove a host from the cluster",
        reply=HostInfo,
        role="admin",
    ),
    Route(
        "POST",
        V1 + "/hosts/{id}/lost",
        lose_host,
        "Declare a silent host lost: its work starts again elsewhere",
        request=HostLoss,
        reply=HostInfo,
        role="admin",
    ),
    Route(
        "GET",
        V1 + "/host-tokens",
        list_tokens,
        "List join tokens",
        reply=JoinTokenInfo,
        many=True,
        role="operator",
    ),
    Route(
        "POST",
        V1 + "/host-tokens",
        make_token,
        "Make a join token",
        request=JoinTokenRequest,
        reply=JoinTokenInfo,
        role="admin",
    ),
    Route(
        "POST",
        V1 + "/host-additions",
        add_host,
        "Install hostd on a machine over SSH and let it join",
        request=HostAddition,
        reply=HostAdditionEvent,
        media=LINES,
        role="admin",
    ),
    Route(
        "DELETE", V1 + "/host-tokens/{id}", drop_token, "Make a join token useless", role="admin"
    ),
    Route(
        "POST",
        V1 + "/join",
        join,
        "Let this host join another cluster",
        request=JoinOrder,
        reply=JoinOutcome,
        role="admin",
        here=True,
    ),
    Route(
        "POST",
        V1 + "/reconnect",
        reconnect,
        "Let this host look for another one at a new address",
        request=ReconnectOrder,
        reply=ReconnectOutcome,
        role="admin",
        here=True,
    ),
    Route(
        "POST",
        V1 + "/leave",
        leave,
        "Let this host leave its cluster",
        role="admin",
        here=True,
    ),
)
