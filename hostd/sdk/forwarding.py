"""Ports of containers, reached from outside."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hostd.errors import InvalidError
from hostd.sdk.arguments import checked
from hostd.sdk.client import Client
from hostd.sdk.context import is_local
from hostd.sdk.options import whole_number
from hostd.sdk.sandbox_network import Tunnel, tunnel_of
from hostd.sdk.twin import also_in_loops

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

OPEN_S = 7 * 86_400.0
"""No line comes after the first: the connection only says that the tunnel is still wanted."""


class Forwarding:
    """A tunnel for the length of a ``with`` block, also of an ``async with`` block."""

    def __init__(self, port: int, kind: str) -> None:
        self._path = f"/api/v1/tunnels?port={port}&kind={kind}"
        self._lines: Iterator[dict[str, Any]] | None = None

    def __enter__(self) -> Tunnel:
        self._lines = Client.shared().lines("GET", self._path, timeout=OPEN_S)
        return tunnel_of(next(self._lines))

    def __exit__(self, *_: object) -> None:
        close = getattr(self._lines, "close", None)
        if close is not None:
            close()

    async def __aenter__(self) -> Tunnel:
        from hostd.sdk.interrupting import in_thread

        tunnel: Tunnel = await in_thread(self.__enter__)
        return tunnel

    async def __aexit__(self, *_: object) -> None:
        self.__exit__()


@also_in_loops
@checked
def forward(port: int, *, unencrypted: bool = False, h2_enabled: bool = False) -> Forwarding:
    """Give a port of this container an address outside: ``with hostd.forward(8000) as tunnel:``.

    The server must listen on 0.0.0.0. TLS ends at the host unless the tunnel is ``unencrypted``;
    with ``h2_enabled`` clients are offered HTTP/2, which the server must speak without TLS.
    """
    if unencrypted and h2_enabled:
        raise InvalidError("hostd.forward: h2_enabled needs TLS", hint="leave unencrypted out")
    if is_local():
        raise InvalidError(
            "hostd.forward was called outside a container", hint="call it in a function"
        )
    kind = "tcp" if unencrypted else "h2" if h2_enabled else "tls"
    return Forwarding(whole_number("port", port, 1, 65_535), kind)
