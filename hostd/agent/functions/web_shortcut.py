"""Moves a long answer from its channel between two hosts to a connection between their carriers.

    container's host ── GREETING, mutual TLS, the request's key ─▶ client's host, on the hosts' port
    container's host ◀─ ACCEPTED ── client's host

The container's host then sends an empty message, and the answer goes on over the connection.
It travels in chunks, so that the last one tells its end from the loss of the connection.
The channel stays open for the request's body, and its loss still ends the request. An answer stays
on the channel if the connection cannot be made, or if it comes from a guest, which may not dial.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from typing import Final

from hostd.agent.functions.web_hub import KEY_CHARS
from hostd.carrier.bodies import Body, ChunkedBody
from hostd.carrier.client import Carrier, Identity, Secured
from hostd.carrier.joints import id_of
from hostd.carrier.messages import Stream
from hostd.errors import Error
from hostd.ids import HostId
from hostd.log import get_logger
from hostd.peer import Cluster
from hostd.peer.trust import server_name_of

log = get_logger(__name__)

GREETING, ACCEPTED = b"w", b"+"
LAST_CHUNK: Final = b"0\r\n\r\n"
PIECES_ON_CHANNEL: Final = 8
"""A shorter answer is not worth a TLS handshake."""
SETUP_S: Final = 15.0
RETRY_S: Final = 60.0
"""A host that has not taken a connection is left alone for so long."""
ARRIVING_MAX: Final = 256
"""So many connections may be in their handshake. Anybody can begin one."""
_KEEPALIVE: Final = {socket.TCP_KEEPIDLE: 10, socket.TCP_KEEPINTVL: 5, socket.TCP_KEEPCNT: 4}

Rest = Callable[[], Awaitable[None]]
"""Passes on the rest of an answer."""


class Shortcuts:
    """Both ends of such connections."""

    def __init__(self, cluster: Cluster, carrier: Carrier) -> None:
        self._cluster = cluster
        self._carrier = carrier
        self._expected: dict[str, Secured | None] = {}
        self._arriving: set[asyncio.Task[None]] = set()
        self._retry_at_s: dict[HostId, float] = {}

    async def close(self) -> None:
        """End the handshakes that are under way."""
        for task in self._arriving:
            task.cancel()
        await asyncio.gather(*self._arriving, return_exceptions=True)

    # --- the container's host ---

    @contextmanager
    def sending(
        self, host_id: HostId, key: str, source: socket.socket
    ) -> Iterator[Callable[[], Rest | None]]:
        """Yield a function to call after each piece. Its result takes the channel's place."""
        pieces = 0
        dialling: asyncio.Task[Secured | None] | None = None

        def after_piece() -> Rest | None:
            nonlocal pieces, dialling
            pieces += 1
            if pieces == PIECES_ON_CHANNEL and self._retry_at_s.get(host_id, 0) < time.monotonic():
                dialling = asyncio.get_running_loop().create_task(self._dial(host_id, key))
            if dialling is None or not dialling.done() or (secured := dialling.result()) is None:
                return None
            return lambda: self._send(source, secured.plain)

        try:
            yield after_piece
        finally:
            if dialling is not None:
                dialling.cancel()
                dialling.add_done_callback(_close_dialled)

    async def _send(self, source: socket.socket, sink: socket.socket) -> None:
        stream = Stream(Body(), is_chunked=True)
        ended = await self._carrier.carry(source.fileno(), sink.fileno(), stream)
        with suppress(OSError):
            if ended is not None and ended.outcome == "whole":
                await asyncio.get_running_loop().sock_sendall(sink, LAST_CHUNK)
            sink.shutdown(socket.SHUT_WR)

    async def _dial(self, host_id: HostId, key: str) -> Secured | None:
        loop, peers = asyncio.get_running_loop(), self._cluster.peers
        if peers is None or not await self._carrier.wait_ready():
            return None
        name, _, port = peers.address_of(host_id).rpartition(":")
        try:
            async with asyncio.timeout(SETUP_S), AsyncExitStack() as undo:
                connection = await _connect(name.strip("[]"), port)
                secured = await self._secure(connection, server_name_of(host_id))
                undo.callback(_close, secured)
                await loop.sock_sendall(secured.plain, key.encode())
                if await loop.sock_recv(secured.plain, len(ACCEPTED)) != ACCEPTED:
                    raise ConnectionRefusedError("the host has not accepted the connection")
                undo.pop_all()
                return secured
        except OSError as error:
            if self._retry_at_s.get(host_id, 0) < time.monotonic():
                log.info("web answers stay on the hosts' channel", host=host_id, why=repr(error))
            self._retry_at_s[host_id] = time.monotonic() + RETRY_S
            return None

    # --- the client's host ---

    @contextmanager
    def receiving(self, key: str, sink: socket.socket, sink_peer: socket.socket) -> Iterator[Rest]:
        """Expect a connection for a request. Call the result at the channel's empty message.

        The result raises ``Error`` unless the sink has got the whole rest.
        """
        stream = Stream(ChunkedBody(), sink_peer=id_of(sink_peer.fileno()))

        async def rest() -> None:
            ended = None
            if (secured := self._expected[key]) is not None:
                ended = await self._carrier.carry(secured.plain.fileno(), sink.fileno(), stream)
            if ended is None or ended.outcome != "whole":
                raise Error("an answer was cut off between two hosts")
            with suppress(OSError):
                await asyncio.get_running_loop().sock_sendall(sink, ended.tail)

        self._expected[key] = None
        try:
            yield rest
        finally:
            _close(self._expected.pop(key))

    def take(self, connection: socket.socket) -> None:
        """Take over a connection to the hosts' port that begins with the greeting."""
        if len(self._arriving) >= ARRIVING_MAX:
            connection.close()
            return
        task = asyncio.get_running_loop().create_task(self._accept(connection))
        self._arriving.add(task)
        task.add_done_callback(self._arriving.discard)

    async def _accept(self, connection: socket.socket) -> None:
        loop, key = asyncio.get_running_loop(), b""
        with suppress(OSError):
            async with asyncio.timeout(SETUP_S), AsyncExitStack() as undo:
                with suppress(OSError):
                    connection.recv(len(GREETING))
                secured = await self._secure(connection, None)
                undo.callback(_close, secured)
                while len(key) < KEY_CHARS:
                    if not (data := await loop.sock_recv(secured.plain, KEY_CHARS - len(key))):
                        return
                    key += data
                # A request that has just ended is no reason for the other host to stop dialling.
                if self._expected.get(text := key.decode("latin-1"), secured) is None:
                    self._expected[text] = secured
                    undo.pop_all()
                secured.plain.send(ACCEPTED)

    # --- both ---

    async def _secure(self, connection: socket.socket, server_name: str | None) -> Secured:
        """Give a connection to the carrier, or close it and raise OSError."""
        with ExitStack() as undo:
            undo.enter_context(connection)
            # The channel's pings do not show that a firewall has forgotten this connection.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in _KEEPALIVE.items():
                connection.setsockopt(socket.IPPROTO_TCP, option, value)
            trust = self._cluster.trust
            assert trust is not None, "a host that has peers has a certificate"
            identity = Identity("hosts", {"": trust.pem}, trust.ca_certificate)
            await self._carrier.wait_ready()
            if (secured := self._carrier.secure(connection, identity, server_name)) is None:
                raise ConnectionRefusedError("the carrier does not run")
            undo.pop_all()
            return secured


async def _connect(name: str, port: str) -> socket.socket:
    loop = asyncio.get_running_loop()
    family, _, _, _, place = (await loop.getaddrinfo(name, port, type=socket.SOCK_STREAM))[0]
    connection = socket.socket(family, socket.SOCK_STREAM)
    try:
        connection.setblocking(False)
        await loop.sock_connect(connection, place)
        await loop.sock_sendall(connection, GREETING)
    except BaseException:
        connection.close()
        raise
    return connection


def _close(secured: Secured | None) -> None:
    if secured is not None:
        secured.drop()
        secured.plain.close()


def _close_dialled(dialling: asyncio.Task[Secured | None]) -> None:
    if not dialling.cancelled():
        _close(dialling.result())
