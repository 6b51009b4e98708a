"""Ports of running containers from outside: at an address of the host, or through the API."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

import msgspec
from aiohttp import WSMsgType, web

from hostd.agent.entry.ssh import SshServers
from hostd.api.auth import owner_rules
from hostd.api.auth.admission import caller_of
from hostd.api.auth.border import unguarded
from hostd.api.entrance import Entrance, its_host
from hostd.api.reader_address import ReaderAddresses
from hostd.api.route import line_of, route, start_lines
from hostd.errors import ConflictError, InvalidError
from hostd.ids import HostId, is_guest
from hostd.model import Tunnel, TunnelKind
from hostd.runtime import Container
from hostd.runtime.network.tunnels import CONNECT_TIMEOUT_S, Tunnels

CHUNK_BYTES = 256 * 1024
ALIVE_EVERY_S = 20.0
"""A NAT router forgets connections that are silent for minutes."""


def _port(text: str) -> int:
    if not text.isdecimal() or len(text) > 5 or not 1 <= int(text) <= 65_535:
        raise InvalidError(f"port is {text!r:.80}, expected 1 to 65535")
    return int(text)


def _tunnel_in(request: web.Request) -> tuple[str, int, TunnelKind]:
    """Return the container, the port and the kind of tunnel that a request asks for."""
    ref = caller_of(request) or request.query.get("container", "")
    port = _port(request.query.get("port", ""))
    kind = msgspec.convert(request.query.get("kind", "tcp"), TunnelKind)
    return ref, port, kind


async def _tunnels_host(entrance: Entrance, request: web.Request) -> web.StreamResponse | None:
    """Act as ``its_host`` for the container that the query names."""
    return await entrance.ask_its_host(request, _tunnel_in(request)[0])


async def _ports_host(entrance: Entrance, request: web.Request) -> web.StreamResponse | None:
    """Act as ``its_host``, but refuse a wrong port before any host is looked up."""
    _port(request.match_info["port"])
    return await its_host(entrance, request)


@route(
    "GET /tunnels",
    public=False,
    reply=Tunnel,
    media="application/x-ndjson",
    query=(
        ("container", "its id; code in containers has its own"),
        ("port", "in it"),
        ("kind", "tcp, tls or h2"),
    ),
    containers=unguarded,
    role="user",
    rule=owner_rules.tunnel_owner,
    on_host=_tunnels_host,
    event="opened a tunnel to container {}",
)
async def open_tunnel(
    host_id: HostId,
    tunnels: Tunnels,
    addresses: ReaderAddresses,
    entrance: Entrance,
    request: web.Request,
) -> web.StreamResponse:
    """Give a container's port an address, until the client hangs up.

    The reply is one line with the address. The tunnel lasts as long as the response.
    """
    ref, port, kind = _tunnel_in(request)
    if is_guest(host_id or ""):
        raise ConflictError(
            "a container on a cloud instance has no address outside",
            hint="hostctl forward reaches its ports through the API",
        )
    container = await entrance.container(request, ref)
    async with tunnels.open(container.address, port, kind=kind) as tunnel:
        response = await start_lines(request)
        await response.write(line_of(addresses.tunnel_for(request, tunnel)))
        # The client's end cancels this; the container's end is the tunnel's, too.
        await container.wait()
    return response


@route(
    "GET /containers/{id}/ports/{port}",
    public=False,
    without_leader=True,
    media="application/octet-stream",
    role="user",
    rule=owner_rules.container_owner,
    on_host=_ports_host,
    event="connected to a port of container {}",
)
async def connect_to_port(
    entrance: Entrance, request: web.Request, ref: str, port_text: str
) -> web.StreamResponse:
    """One TCP connection to a container or sandbox, as a WebSocket.

    Messages are binary, and an empty one ends a direction. Without ``Upgrade`` the answer is a line
    now and then, for as long as the container runs.
    """
    port = _port(port_text)
    container = await entrance.container(request, ref)
    socket = web.WebSocketResponse(compress=False)
    if not socket.can_prepare(request):
        return await _tell_alive(request, container)
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            connection = await entrance.runtime.connect(container, port)
    except OSError as error:
        raise ConflictError(
            f"port {port} of {container.id} takes no connection",
            hint="under gVisor, its server must listen on 0.0.0.0"
            if container.spec.isolation == "gvisor"
            else "start its server, or check which port that listens on",
        ) from error
    reader, writer = await asyncio.open_connection(sock=connection, limit=CHUNK_BYTES)
    return await carry(request, socket, reader, writer, entrance.traffic_counter(container))


@route(
    "GET /containers/{id}/ssh",
    public=False,
    without_leader=True,
    media="application/octet-stream",
    role="user",
    rule=owner_rules.container_owner,
    on_host=its_host,
    event="connected by SSH to container {}",
)
async def connect_to_ssh(
    entrance: Entrance, servers: SshServers, request: web.Request, ref: str
) -> web.StreamResponse:
    """One SSH connection to a container, as a WebSocket.

    The messages are those of a port. hostd brings the server, which asks for no key.
    """
    container = await entrance.container(request, ref)
    socket = web.WebSocketResponse(compress=False)
    if not socket.can_prepare(request):
        raise InvalidError(f"{request.path} is a WebSocket", hint="hostctl ssh connects to it")
    connection = await servers.connect(container)
    reader, writer = await asyncio.open_unix_connection(sock=connection, limit=CHUNK_BYTES)
    return await carry(request, socket, reader, writer, entrance.traffic_counter(container))


async def carry(
    request: web.Request,
    socket: web.WebSocketResponse,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    count: Callable[[int], None] = lambda _: None,
) -> web.StreamResponse:
    """Join a WebSocket to a connection until both directions have ended, and count the bytes."""
    with contextlib.closing(writer):
        await socket.prepare(request)
        async with asyncio.TaskGroup() as tasks:
            sending = tasks.create_task(_send(reader, socket, count))
            await _receive(socket, writer, count)
            sending.cancel()
    return socket


async def _tell_alive(request: web.Request, container: Container) -> web.StreamResponse:
    response = await start_lines(request)
    while container.is_running:
        await response.write(line_of({"id": container.id, "is_running": True}))
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(container.wait(), ALIVE_EVERY_S)
    await response.write(line_of({"id": container.id, "is_running": False}))
    return response


async def _send(
    reader: asyncio.StreamReader, socket: web.WebSocketResponse, count: Callable[[int], None]
) -> None:
    with contextlib.suppress(OSError):
        while data := await reader.read(CHUNK_BYTES):
            count(len(data))
            await socket.send_bytes(data)
    with contextlib.suppress(OSError):
        await socket.send_bytes(b"")


async def _receive(
    socket: web.WebSocketResponse, writer: asyncio.StreamWriter, count: Callable[[int], None]
) -> None:
    """Until the client closes, which it does when both directions have ended."""
    with contextlib.suppress(OSError):
        while (message := await socket.receive()).type is WSMsgType.BINARY and message.data:
            count(len(message.data))
            writer.write(message.data)
            await writer.drain()
        with contextlib.suppress(OSError):  # What the server has sent may still be on its way.
            writer.write_eof()
        if message.type is WSMsgType.BINARY:
            await socket.receive()
