"""Copies bytes between the daemon's socket and a server's. This runs for each token of a model.

The daemon must not get the server's socket itself: a container could make that socket block.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Callable
from typing import Any

from hostd.runner.web.health import Health

_BUFFER = memoryview(bytearray(256 * 1024))
"""All directions share it, because they run on one loop and copy what they cannot send."""


async def connect(family: int, address: Any) -> socket.socket:
    """Return a connected socket that does not block."""
    connection = socket.socket(family, socket.SOCK_STREAM)
    try:
        connection.setblocking(False)
        if family != socket.AF_UNIX:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.get_running_loop().sock_connect(connection, address)
    except BaseException:
        connection.close()
        raise
    return connection


async def join(daemon: socket.socket, server: socket.socket, health: Health) -> None:
    """Return when the daemon has closed, or when it has got all that a closed server has sent."""
    is_over = asyncio.Event()
    directions = (
        # A server that takes no more of a request may still have answered it.
        _Direction(daemon, server, is_over.set, on_refusal=lambda: None),
        _Direction(server, daemon, is_over.set, on_refusal=is_over.set, health=health),
    )
    try:
        await is_over.wait()
    finally:
        for each in directions:
            each.stop()


class _Direction:
    """Reads from the source only while the sink has taken everything."""

    def __init__(
        self,
        source: socket.socket,
        sink: socket.socket,
        on_end: Callable[[], None],
        *,
        on_refusal: Callable[[], None],
        health: Health | None = None,
    ) -> None:
        self._source = source
        self._sink = sink
        self._on_end = on_end
        self._on_refusal = on_refusal
        self._health = health
        self._unsent = b""
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(source.fileno(), self._read)

    def stop(self) -> None:
        self._loop.remove_reader(self._source.fileno())
        self._loop.remove_writer(self._sink.fileno())

    def _read(self) -> None:
        try:
            size = self._source.recv_into(_BUFFER)
        except BlockingIOError:
            return
        except OSError:
            size = 0
        if not size:
            self.stop()
            self._on_end()
            return
        if self._health is not None:
            self._health.answered_s = time.monotonic()
        sent = self._send(_BUFFER[:size])
        if sent is not None and sent < size:
            self._unsent = _BUFFER[sent:size].tobytes()
            self._loop.remove_reader(self._source.fileno())
            self._loop.add_writer(self._sink.fileno(), self._write)

    def _write(self) -> None:
        sent = self._send(self._unsent)
        if sent is None:
            return
        self._unsent = self._unsent[sent:]
        if not self._unsent:
            self._loop.remove_writer(self._sink.fileno())
            self._loop.add_reader(self._source.fileno(), self._read)

    def _send(self, data: bytes | memoryview) -> int | None:
        """Return how much the sink has taken, or None if it will take no more."""
        try:
            return self._sink.send(data, socket.MSG_NOSIGNAL)
        except BlockingIOError:
            return 0
        except OSError:
            self.stop()
            self._on_refusal()
            return None
