"""Connections of code in containers to web endpoints, which its network does not reach.

The bytes of a WebSocket go to the leader's socket for web requests. The name that this side of the
connection is bound to tells ``web_server`` the one environment whose endpoints it may reach.
"""

from __future__ import annotations

import asyncio
import secrets
import socket

from aiohttp import web

from hostd.api.auth.admission import caller_of
from hostd.api.gateway.tunnels import carry
from hostd.api.services import services_of
from hostd.errors import PermissionDeniedError
from hostd.runtime.tunnels import CHUNK_BYTES

_PREFIX = b"\0hostd-web/"


async def relay(request: web.Request) -> web.StreamResponse:
    """GET /api/v1/web-relay: binary messages; an empty one ends a direction."""
    services, caller = services_of(request), caller_of(request)
    function = None if caller is None else services.scheduler.function_of(caller)
    if function is None or function.spec.block_network:
        raise PermissionDeniedError("only functions that have a network reach web endpoints so")
    with socket.socket(socket.AF_UNIX) as own:
        own.setblocking(False)
        own.bind(_PREFIX + f"{secrets.token_hex(8)}/{function.environment}".encode())
        await asyncio.get_running_loop().sock_connect(own, str(services.config.web_socket))
        streams = await asyncio.open_unix_connection(sock=own.dup(), limit=CHUNK_BYTES)
    return await carry(request, web.WebSocketResponse(compress=False), *streams)


def relayed_from(request: web.BaseRequest) -> str | None:
    """The environment of the container that a web request comes from; None: it comes from none."""
    name = request.get_extra_info("peername")
    if isinstance(name, bytes) and name.startswith(_PREFIX):
        return name.rpartition(b"/")[2].decode()
    return None
