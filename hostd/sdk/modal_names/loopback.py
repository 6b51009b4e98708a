"""Lets programs written for Modal connect to addresses that are on the loopback of the host.

The address of a tunnel reaches a function as a plain string, so ``socket.connect`` is the only
place to notice it. Only a connection that nothing in the container takes is asked for at the host.
"""

from __future__ import annotations

import socket
from typing import Any

_connect = socket.socket.connect


def install() -> None:
    """Make it so for all sockets of this process."""
    socket.socket.connect = _connect_or_relay  # type: ignore[method-assign, assignment]


def _connect_or_relay(self: socket.socket, address: Any) -> None:
    try:
        _connect(self, address)
    except (ConnectionRefusedError, BlockingIOError):
        is_loopback = self.family == socket.AF_INET and address[0] in ("127.0.0.1", "localhost")
        if not is_loopback or _is_connected(self):
            raise
        from hostd.sdk.web_relay import offer_if_known

        if not offer_if_known(address[1]):
            raise
    else:
        return
    # A socket that does not block tells of the first attempt once more before it makes another.
    if self.connect_ex(address) != 0:
        _connect(self, address)


def _is_connected(own: socket.socket) -> bool:
    """On the loopback the handshake is over when ``connect`` returns, also without blocking."""
    try:
        own.getpeername()
    except OSError:
        return False
    return True
