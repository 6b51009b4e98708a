"""The hosts' port: TLS for everybody; mutual TLS for hosts, and plain HTTPS for machines that join.

    GET  /install.sh      the installer, made to fetch the rest from this host
    GET  /hostd-….tar     the bundle that this host was installed from, if it was
    GET  /hostd.whl       this host's own version of hostd as a wheel
    GET  /ca.crt          the cluster's CA; a joining host checks it by its token
    POST /join            a token and a signing request for a certificate (``joining.py``)
    POST /renew           an expired certificate for a new one (``late_renewal.py``)
    POST /exits           the jobs that have exited on a host without a daemon (``deputies.py``)

Whoever shows a certificate of the cluster and speaks ``hostd/1`` (ALPN) is a host; all others get
these routes and nothing else. A certificate of another CA ends the handshake. Connections for
large content begin with a greeting before TLS (``bulk.py``): they are served by threads. Those
of live volumes do too, and are handed to a process that outlives the daemon.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable

import msgspec
from aiohttp import web

from hostd.errors import ConfigError, Error, InternalError, InvalidError, to_problem
from hostd.log import get_logger
from hostd.peer.listener import Listener
from hostd.peer.peers import Peers
from hostd.peer.trust import PROTOCOL, Trust, host_of

log = get_logger(__name__)

BODY_BYTES_MAX = 64 * 1024
"""Of a join request: a signing request is 400 bytes."""
_BAD_BODY = (
    UnicodeError,
    RecursionError,
    ConnectionResetError,
    web.RequestPayloadError,
    web.HTTPRequestEntityTooLarge,
)

HTTPHandler = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


class _Refused(asyncio.Protocol):
    """Speaks ``hostd/1`` and has no certificate."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


class _Door(Listener):
    """Finds out who has come and hands the connections of hosts to their protocols."""

    def __init__(self, http: web.Server, trust: Trust, peers: Peers) -> None:
        super().__init__(http, trust.server_context())
        self._peers = peers

    def takes(self, connection: socket.socket) -> bool:
        if (take := self._peers.takers.get(connection.recv(1, socket.MSG_PEEK))) is None:
            return False
        take(connection)
        return True

    def divert(self, transport: asyncio.BaseTransport) -> asyncio.BaseProtocol | None:
        tls: ssl.SSLObject = transport.get_extra_info("ssl_object")
        if tls.selected_alpn_protocol() != PROTOCOL:
            return None
        host_id = host_of(transport.get_extra_info("peercert"))
        return _Refused() if host_id is None else self._peers.accept(host_id)


class HostsPort:
    """Listens for other hosts."""

    def __init__(self, trust: Trust, peers: Peers, http: HTTPHandler, *, listen: str) -> None:
        """``http`` answers those who are not hosts."""
        self._http = web.Server(_answering(http), access_log=None, auto_decompress=False)
        self._listen = listen
        self._door = _Door(self._http, trust, peers)

    @property
    def port(self) -> int:
        """Where it listens."""
        assert self._door.addresses, "not started"
        return self._door.addresses[0][1]

    async def start(self) -> None:
        """Listen.

        Raises:
            ConfigError: the port is taken.
        """
        try:
            await self._door.start(self._listen)
        except OSError as error:
            raise ConfigError(
                f"peer.listen {self._listen} cannot be used: {error.strerror or error}",
                hint="another program has this port: choose another with --peer-listen",
            ) from error

    async def close(self) -> None:
        """Stop listening; connections of hosts are ended by ``Peers``."""
        await self._door.close()
        await self._http.shutdown(1.0)


def _answering(handler: HTTPHandler) -> HTTPHandler:
    """The handler with its errors turned into problem documents."""

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        try:
            if (request.content_length or 0) > BODY_BYTES_MAX:
                raise InvalidError(f"the body is over {BODY_BYTES_MAX} bytes")
            return await handler(request.clone(client_max_size=BODY_BYTES_MAX))
        except Error as error:
            failure = error
        except (msgspec.MsgspecError, *_BAD_BODY) as error:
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
