"""Connections from the daemon to a TCP port inside a container."""

from __future__ import annotations

import asyncio
import contextlib
import socket

from hostd.runtime.network.netns import NetworkNamespace
from hostd.runtime.network.network import Network

LOOPBACKS = ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1"))


async def connect_inside(network: Network, namespace: NetworkNamespace, port: int) -> socket.socket:
    """Connect to a port on the loopback of a namespace, or else on its address.

    The address serves gVisor, whose loopback the kernel does not see, and servers that listen
    only there. The caller bounds the wait.

    Raises:
        OSError: nothing takes the connection.
    """
    for family, host in LOOPBACKS:
        with contextlib.suppress(OSError):
            return await _connected(await network.socket_in(namespace, family), host, port)
    if namespace.address is None:
        raise ConnectionRefusedError(f"nothing listens on port {port} of the loopback")
    outside = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    return await _connected(outside, str(namespace.address), port)


async def _connected(connection: socket.socket, host: str, port: int) -> socket.socket:
    try:
        await asyncio.get_running_loop().sock_connect(connection, (host, port))
        # With no server, the kernel may choose the wanted port as the source (RFC 9293, 3.5).
        if connection.getsockname() == connection.getpeername():
            raise ConnectionRefusedError(f"nothing listens on port {port}")
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    except BaseException:
        connection.close()
        raise
    return connection
