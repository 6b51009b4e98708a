"""Addresses of this host that lead to a port of a container, as plain TCP or with TLS ending here.

The host connects to the container's own address, so its server must listen on 0.0.0.0. A connection
lasts until both sides have closed; a container that is gone refuses new ones.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from typing import Protocol

import msgspec

from hostd.errors import ConflictError, ResourceExhaustedError
from hostd.log import get_logger
from hostd.model import Tunnel, TunnelKind
from hostd.peer.people import is_beyond_loopback
from hostd.runtime.network.cookie_filter import CookieFilter, HTTP2Filter, PlainFilter
from hostd.runtime.shim import Shim

log = get_logger(__name__)

CONNECT_TIMEOUT_S = 10.0
CHUNK_BYTES = 64 * 1024
TUNNELS_MAX = 1_000
"""Ports of the host in use at a time."""


class Certificates(Protocol):
    """``hostd.peer.people.PeopleTLS``; called on the event loop."""

    async def for_tunnel(self) -> tuple[ssl.SSLContext, str]:
        """A new server context, and the CA that clients need for it (PEM; empty: none)."""


def reachable(address: str | None, port: int) -> str:
    """The address of a container whose port is wanted.

    Raises:
        ConflictError: the container has no network.
    """
    if address is None:
        raise ConflictError(
            f"port {port} cannot be reached: the container has no network",
            hint="leave block_network out",
        )
    return address


class Tunnels:
    """All tunnels of this daemon. They listen on ``host``, at ports chosen by the kernel.

    ``Tunnel.host`` may be 0.0.0.0; the API replaces it for each reader (``api/reader_address.py``).
    """

    def __init__(self, host: str, certificates: Certificates, *, shim: Shim) -> None:
        self._host = host
        self._certificates = certificates
        self._shim = shim
        self._count = 0

    @contextlib.asynccontextmanager
    async def listen(
        self,
        serve: Callable[[], asyncio.BaseProtocol],
        port: int,
        *,
        kind: TunnelKind,
        lasts_as: str = "",
        counts: bool = True,
    ) -> AsyncIterator[Tunnel]:
        """Listen on a new port of the host as long as the block lasts; the caller ends connections.

        With ``lasts_as`` the shim keeps the port under this name: clients wait for the next daemon.
        A tunnel's second port is not one that ``counts``.

        Raises:
            ResourceExhaustedError: TUNNELS_MAX are open.
        """
        context, ca = (None, "") if kind == "tcp" else await self._certificates.for_tunnel()
        if context is not None and kind == "h2":
            context.set_alpn_protocols(["h2", "http/1.1"])
        if counts and self._count >= TUNNELS_MAX:
            raise ResourceExhaustedError(f"{TUNNELS_MAX} tunnels are open, the most there may be")
        self._count += counts
        try:
            loop = asyncio.get_running_loop()
            if (held := self._shim.found.pop(lasts_as, None)) is not None:
                listener = socket.socket(fileno=held.fds[0])
                server = await loop.create_server(serve, sock=listener, ssl=context)
            else:
                server = await loop.create_server(serve, self._host, 0, ssl=context)
            with contextlib.closing(server):
                if lasts_as:
                    self._shim.hold(lasts_as, [server.sockets[0].fileno()])
                chosen = server.sockets[0].getsockname()[1]
                yield Tunnel(port=port, host=self._host, host_port=chosen, kind=kind, ca=ca)
        finally:
            self._count -= counts
            if lasts_as:
                self._shim.drop(lasts_as)

    @contextlib.asynccontextmanager
    async def open(
        self,
        address: str | None,
        port: int,
        *,
        kind: TunnelKind,
        admits: Callable[[str], bool] = lambda _: True,
        lasts_as: str = "",
    ) -> AsyncIterator[Tunnel]:
        """Pass connections on to a container as long as the block lasts.

        Args:
            address: of the container; None: it has no network.
            admits: whether a client with this address may connect.
            lasts_as: see ``listen``.

        Raises:
            ConflictError: the container has no network.
            ResourceExhaustedError: TUNNELS_MAX are open.
        """
        target = reachable(address, port)
        clients: set[asyncio.Task[None] | None] = set()
        is_open = True  # A TLS handshake may end after the block has.

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            task, peer = asyncio.current_task(), writer.get_extra_info("peername")
            clients.add(task)
            try:
                if is_open and peer and admits(peer[0]):
                    await _relay(reader, writer, target, port)
            finally:
                writer.close()
                clients.discard(task)

        def protocol() -> asyncio.BaseProtocol:
            return asyncio.StreamReaderProtocol(asyncio.StreamReader(CHUNK_BYTES), serve)

        try:
            async with self.listen(protocol, port, kind=kind, lasts_as=lasts_as) as tunnel:
                if kind != "tls" or is_beyond_loopback(f"{self._host}:0"):
                    yield tunnel
                    return
                name = lasts_as and f"{lasts_as}-plain"
                second = self.listen(protocol, port, kind="tcp", lasts_as=name, counts=False)
                async with second as plain:
                    yield msgspec.structs.replace(tunnel, plain_port=plain.host_port)
        finally:
            is_open = False
            for client in clients:
                if client is not None:
                    client.cancel()


async def _relay(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, address: str, port: int
) -> None:
    """Connect, then pass bytes both ways until both sides have ended."""
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            inner_reader, inner_writer = await asyncio.open_connection(
                address, port, limit=CHUNK_BYTES
            )
    except OSError as error:  # The builtin TimeoutError is one.
        log.debug("tunnel refused", address=address, port=port, why=str(error))
        return
    tls = writer.get_extra_info("ssl_object")
    is_http2 = tls is not None and tls.selected_alpn_protocol() == "h2"
    cookies = HTTP2Filter() if is_http2 else PlainFilter()
    try:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(_pass(reader, inner_writer, cookies))
            tasks.create_task(_pass(inner_reader, writer))
    finally:
        inner_writer.close()


async def _pass(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, cookies: CookieFilter | None = None
) -> None:
    """One direction; its end is passed on as well, while the other may go on."""
    with contextlib.suppress(OSError, ValueError):
        while data := await reader.read(CHUNK_BYTES):
            writer.write(data if cookies is None else cookies.feed(data))
            await writer.drain()
        if writer.can_write_eof():
            writer.write_eof()
            return
    writer.close()  # The connection broke, or has TLS, which asyncio cannot half-close.
