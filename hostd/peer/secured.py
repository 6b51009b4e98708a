"""A client's connection as the daemon sees it while the carrier speaks its TLS."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from typing import Any, NamedTuple, cast

from hostd.carrier.client import Carrier, Identity, Secured


class Securing(NamedTuple):
    """Who speaks the TLS of a port, and with which certificates."""

    carrier: Carrier
    identity: Callable[[], Identity]


class SecuredTransport:
    """Wraps the transport of the plain socket, and describes the client's connection instead."""

    def __init__(self, secured: Secured, details: dict[str, object]) -> None:
        self.plain = secured.plain
        self._secured: Secured | None = secured
        self._details = details
        self._inner: asyncio.Transport

    @classmethod
    def of(
        cls, connection: socket.socket, context: ssl.SSLContext, secure: Securing
    ) -> SecuredTransport | None:
        """Give a connection away. It stays the caller's if the result is None."""
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        details = {
            "peername": connection.getpeername(),
            "sockname": connection.getsockname(),
            "sslcontext": context,
        }
        secured = secure.carrier.secure(connection, secure.identity())
        return None if secured is None else cls(secured, details)

    def around(self, inner: asyncio.BaseTransport) -> asyncio.Transport:
        """Take the transport of the plain socket, and return this one in its place."""
        self._inner = cast("asyncio.Transport", inner)
        # Not as "socket": nobody must take the carrier's Unix socket for a local caller's.
        self._details["plain_socket"] = inner.get_extra_info("socket")
        return cast("asyncio.Transport", self)

    def get_extra_info(self, name: str, default: object = None) -> object:
        """Return a detail of the client's connection."""
        return self._details.get(name, default)

    def abort(self) -> None:
        """End the connection, and discard what has not been sent."""
        self.release(0.0)
        self._inner.abort()

    def release(self, flush_s: float) -> None:
        """Give the carrier so long to send what it still has."""
        if self._secured is not None:
            self._secured.drop(flush_s)
            self._secured = None

    def __getattr__(self, name: str) -> Any:
        """Leave all other methods to the inner transport, and look each up only once."""
        method = getattr(self._inner, name)
        setattr(self, name, method)
        return method
