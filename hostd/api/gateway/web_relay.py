"""Connections of code in containers to web endpoints and tunnels on the loopback of the leader.

The bytes of a WebSocket go to a tunnel, or to the socket for web requests. There the name that this
side is bound to tells ``web_server`` the one environment whose endpoints it may reach.
"""

from __future__ import annotations

import asyncio
import secrets
import socket

from aiohttp import web

from hostd.agent.agent import Agent
from hostd.api.auth.admission import caller_of
from hostd.api.auth.border import unguarded
from hostd.api.gateway.tunnels import carry
from hostd.api.route import route, whole_number
from hostd.config import Config
from hostd.control.work.sandboxes import has_tunnel
from hostd.errors import NotFoundError, PermissionDeniedError
from hostd.functions import Scheduler
from hostd.peer.people import is_beyond_loopback
from hostd.runtime.network.tunnels import CHUNK_BYTES

_PREFIX = b"\0hostd-web/"
_CALLERS: dict[bytes, str] = {}
"""The container behind each open connection, by its name, which has no room for the id."""


@route(
    "GET /web-relay",
    public=False,
    query=(("port", "on the loopback of the leader"),),
    media="application/octet-stream",
    role="user",
    containers=unguarded,
)
async def relay(
    config: Config, dispatcher: Scheduler, agent: Agent, request: web.Request
) -> web.StreamResponse:
    """For containers: reach the web endpoints or a tunnel of its environment (WebSocket).

    Messages are binary, and an empty one ends a direction. Without ``Upgrade`` the answer only says
    whether the port leads somewhere.
    """
    caller = caller_of(request)
    function = None if caller is None else dispatcher.function_of(caller)
    if function is None or function.spec.block_network:
        raise PermissionDeniedError("only functions that have a network reach web endpoints so")
    listen, port = (config.web.listen, whole_number("port", request.query.get("port", ""), 65_535))
    is_web = listen.rpartition(":")[2] == str(port)
    if is_beyond_loopback(listen) or not (is_web or has_tunnel(agent, function.environment, port)):
        raise NotFoundError(f"port {port} of the loopback leads to no web endpoint and no sandbox")
    carrier = web.WebSocketResponse(compress=False)
    if not carrier.can_prepare(request):
        return web.Response(status=204)
    if not is_web:
        host = listen.rpartition(":")[0] or "127.0.0.1"
        streams = await asyncio.open_connection(host, port, limit=CHUNK_BYTES)
        return await carry(request, carrier, *streams)
    name = _PREFIX + f"{secrets.token_hex(8)}/{function.environment}".encode()
    with socket.socket(socket.AF_UNIX) as own:
        own.setblocking(False)
        own.bind(name)
        await asyncio.get_running_loop().sock_connect(own, str(config.web_socket))
        streams = await asyncio.open_unix_connection(sock=own.dup(), limit=CHUNK_BYTES)
    _CALLERS[name] = str(caller)
    try:
        return await carry(request, carrier, *streams)
    finally:
        del _CALLERS[name]


def relayed_container(request: web.BaseRequest) -> str:
    """Return the container whose web request came through the relay; empty if there is none."""
    return _CALLERS.get(request.get_extra_info("peername"), "")


def relayed_from(request: web.BaseRequest) -> str | None:
    """The environment of the container that a web request comes from; None: it comes from none."""
    name = request.get_extra_info("peername")
    if isinstance(name, bytes) and name.startswith(_PREFIX):
        return name.rpartition(b"/")[2].decode()
    return None
