"""The hosts' port: TLS for everybody; mutual TLS for hosts, and plain HTTPS for machines that join.

    GET  /install.sh      the installer, made to fetch the rest from this host
    GET  /hostd-….tar     the bundle that this host was installed from, if it was
    GET  /hostd.whl       this host's own version of hostd as a wheel
    GET  /ca.crt          the cluster's CA; a joining host checks it by its token
    POST /join            a token and a signing request for a certificate (``joining.py``)

Whoever shows a certificate of the cluster and speaks ``hostd/1`` (ALPN) is a host; all others get
these routes and nothing else. A certificate of another CA ends the handshake. Connections for
large content begin with a greeting before TLS (``bulk.py``): they are served by threads.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, cast

import msgspec
from aiohttp import web

from hostd.errors import ConfigError, Error, InternalError, InvalidError, to_problem
from hostd.log import get_logger
from hostd.peer.bulk import GREETING
from hostd.peer.peers import Peers
from hostd.peer.trust import PROTOCOL, Trust, host_of

log = get_logger(__name__)

BODY_BYTES_MAX = 64 * 1024
"""Of a join request: a signing request is 400 bytes."""
BACKLOG = 128
HANDSHAKE_TIMEOUT_S = 10.0
ACCEPT_PAUSE_S = 0.5

HTTPHandler = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


class _Door(asyncio.Protocol):
    """Finds out who has come and hands the connection to the protocol that fits."""

    def __init__(self, peers: Peers, http: web.Server) -> None:
        self._peers = peers
        self._http = http

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        tls: ssl.SSLObject = transport.get_extra_info("ssl_object")
        host_id = host_of(transport.get_extra_info("peercert"))
        protocol: asyncio.BaseProtocol
        if tls.selected_alpn_protocol() != PROTOCOL:
            protocol = self._http()
        elif host_id is not None:
            protocol = self._peers.accept(host_id)
        else:
            cast("asyncio.Transport", transport).abort()
            return
        cast("asyncio.Transport", transport).set_protocol(protocol)
        protocol.connection_made(transport)


class HostsPort:
    """Listens for other hosts."""

    def __init__(self, trust: Trust, peers: Peers, http: HTTPHandler, *, listen: str) -> None:
        """``http`` answers those who are not hosts."""
        self._trust = trust
        self._peers = peers
        self._http = web.Server(_answering(http))
        self._listen = listen
        self._context = trust.server_context()
        self._listeners: list[socket.socket] = []
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def port(self) -> int:
        """Where it listens."""
        assert self._listeners, "not started"
        port: int = self._listeners[0].getsockname()[1]
        return port

    async def start(self) -> None:
        """Listen.

        Raises:
            ConfigError: the port is taken.
        """
        name, _, port = self._listen.rpartition(":")
        loop = asyncio.get_running_loop()
        try:
            places = await loop.getaddrinfo(
                name.strip("[]") or None,
                int(port),
                type=socket.SOCK_STREAM,
                flags=socket.AI_PASSIVE,
            )
            for family, _, _, _, address in places:
                listener = socket.create_server(address[:2], family=family, backlog=BACKLOG)
                listener.setblocking(False)
                self._listeners.append(listener)
        except OSError as error:
            await self.close()
            raise ConfigError(
                f"peer.listen {self._listen} cannot be used: {error.strerror or error}",
                hint="another program has this port: choose another with --peer-listen",
            ) from error
        for listener in self._listeners:
            self._spawn(self._accept(listener))

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _accept(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                connection, _ = await loop.sock_accept(listener)
            except OSError as error:  # Too many open files, or the caller is gone already.
                log.warning("connection not accepted", why=str(error))
                await asyncio.sleep(ACCEPT_PAUSE_S)
                continue
            self._spawn(self._admit(connection))

    async def _admit(self, connection: socket.socket) -> None:
        """Find out what comes, by its first byte, and hand the connection on."""
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                first = await _first_byte(connection)
            if first == GREETING[:1]:
                self._peers.bulk_server.accept(connection)
                return
            await asyncio.get_running_loop().connect_accepted_socket(
                lambda: _Door(self._peers, self._http),
                connection,
                ssl=self._context,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
            )
        except OSError as error:  # ssl.SSLError and builtins.TimeoutError are such.
            log.debug("handshake failed", why=str(error))
            connection.close()
        except BaseException:
            connection.close()
            raise

    async def close(self) -> None:
        """Stop listening; connections of hosts are ended by ``Peers``."""
        for task in tuple(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for listener in self._listeners:
            listener.close()
        await self._http.shutdown(1.0)


async def _first_byte(connection: socket.socket) -> bytes:
    """Wait for it and leave it there."""
    loop = asyncio.get_running_loop()
    connection.setblocking(False)
    readable = asyncio.Event()
    loop.add_reader(connection, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(connection)
    return connection.recv(1, socket.MSG_PEEK)


def _answering(handler: HTTPHandler) -> HTTPHandler:
    """The handler with its errors turned into problem documents."""

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        try:
            if (request.content_length or 0) > BODY_BYTES_MAX:
                raise InvalidError(f"the body is over {BODY_BYTES_MAX} bytes")
            return await handler(request)
        except Error as error:
            failure = error
        except msgspec.MsgspecError as error:
            failure = InvalidError(f"request: {error}")
        except Exception:  # the root of a request: every error becomes an answer
            log.exception("request on the hosts' port failed", path=request.path)
            failure = InternalError("unexpected error")
        return web.Response(
            body=msgspec.json.encode(to_problem(failure)),
            status=failure.http_status,
            content_type="application/problem+json",
        )

    return answer
