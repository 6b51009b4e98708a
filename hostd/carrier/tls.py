"""TLS in the carrier: each connection is joined to a plain socket whose other end the daemon has.

The state of a TLS connection cannot move between processes, so it begins here.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from contextlib import suppress
from functools import partial
from typing import Final, cast

from hostd.carrier.joints import Joint, Joints
from hostd.carrier.messages import Certificate, Drop, Secure
from hostd.linux import libc

BUFFER_BYTES: Final = 64 * 1024
FLUSH_S: Final = 24 * 3_600.0
"""A closed connection may send its rest for so long. The daemon's ``Drop`` ends it far sooner."""
_BUFFER: Final = memoryview(bytearray(256 * 1024))


def context_of(pem: bytes, protocol: int = ssl.PROTOCOL_TLS_SERVER) -> ssl.SSLContext:
    """Return a context with this chain and key. ``ssl`` wants a file, which stays in memory."""
    context = ssl.SSLContext(protocol)
    with open(libc.memfd_create("certificate"), "wb") as file:
        file.write(pem)
        file.flush()
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return context


def choosing_by_name(
    contexts: dict[str, ssl.SSLContext], default: ssl.SSLContext
) -> ssl.SSLContext:
    """Return a context that chooses the certificate by the name that a client asks for (SNI)."""

    def choose(connection: ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> None:
        connection.context = contexts.get((name or "").lower(), default)

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.sni_callback = choose
    return context


class _Side(asyncio.BaseProtocol):
    """One of the two transports of a connection. It writes what it gets to the other."""

    def __init__(self) -> None:
        self.other = self
        self.transport: asyncio.Transport | None = None
        self.closed = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.transport.set_write_buffer_limits(BUFFER_BYTES)

    def pause_writing(self) -> None:
        if (source := self.other.transport) is not None and not source.is_closing():
            source.pause_reading()

    def resume_writing(self) -> None:
        if (source := self.other.transport) is not None and not source.is_closing():
            source.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed.set()
        if (other := self.other.transport) is not None and not other.is_closing():
            other.close()


class _Inside(_Side, asyncio.Protocol):
    """The plain socket."""

    def __init__(self) -> None:
        super().__init__()
        self.early = b""
        """What has come before the handshake has ended."""

    def data_received(self, data: bytes) -> None:
        if (target := self.other.transport) is None:
            self.early += data
        elif not target.is_closing():
            target.write(data)


class _Outside(_Side, asyncio.BufferedProtocol):
    """The TLS connection. Without a buffer of ours, each read would allocate a large one."""

    def __init__(self, inside: _Inside, plain: socket.socket, up: Joint, down: Joint) -> None:
        """``up`` leads from the daemon's end of the plain socket to here, and ``down`` back."""
        super().__init__()
        self.other, inside.other = inside, self
        self._inside = inside
        self._plain = plain.fileno()
        self._up = up
        self._down = down

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._up.take = self._inside.data_received
        if early := self._inside.early:
            self._inside.data_received(early)
        if self._inside.closed.is_set():
            transport.close()

    def get_buffer(self, sizehint: int) -> memoryview:
        return _BUFFER

    def buffer_updated(self, nbytes: int) -> None:
        data, target = _BUFFER[:nbytes].tobytes(), self._inside.transport
        if target is None or target.is_closing():
            return
        if target.get_write_buffer_size() or not self._down.offer(data, self._plain):
            target.write(data)

    def eof_received(self) -> None:
        """Let the transport close."""

    def pause_writing(self) -> None:
        self._up.take = None
        super().pause_writing()

    def resume_writing(self) -> None:
        self._up.take = self._inside.data_received
        super().resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._up.take = None
        super().connection_lost(exc)


class Connections:
    """The certificates and the TLS connections of a carrier."""

    def __init__(self, joints: Joints) -> None:
        self._joints = joints
        self._certificates: dict[str, dict[str, ssl.SSLContext]] = {}
        self._servers: dict[str, ssl.SSLContext] = {}
        self._clients: dict[str, ssl.SSLContext] = {}
        self._open: dict[int, asyncio.Task[None]] = {}
        self._drops: dict[int, asyncio.TimerHandle] = {}

    def load(self, certificate: Certificate) -> None:
        """Use a certificate, which the daemon has loaded without error, for new connections."""
        port, name, pem, authority = certificate
        context = context_of(pem)
        by_name = self._certificates.setdefault(port, {})
        by_name[name] = context
        if authority:
            self._servers[port] = context
            self._clients[port] = context_of(pem, ssl.PROTOCOL_TLS_CLIENT)
            for each in (context, self._clients[port]):
                each.minimum_version = ssl.TLSVersion.TLSv1_3
                each.verify_mode = ssl.CERT_REQUIRED
                each.load_verify_locations(cadata=authority)
        elif not name:
            self._servers[port] = choosing_by_name(by_name, context)

    def secure(self, order: Secure, descriptors: list[int]) -> None:
        """Begin a connection."""
        outer, plain = (socket.socket(fileno=each) for each in descriptors)

        def forget(_task: object) -> None:
            del self._open[order.number]
            if (timer := self._drops.pop(order.number, None)) is not None:
                timer.cancel()
            outer.close()
            plain.close()

        task = asyncio.get_running_loop().create_task(self._serve(order, outer, plain))
        self._open[order.number] = task
        task.add_done_callback(forget)

    def drop(self, order: Drop) -> None:
        """End a connection in time, unless it has ended."""
        if (task := self._open.get(order.number)) is not None and order.number not in self._drops:
            loop = asyncio.get_running_loop()
            self._drops[order.number] = loop.call_later(order.after_s, task.cancel)

    async def wait_closed(self, timeout_s: float) -> None:
        """Let the connections send the last answers of a daemon that has stopped."""
        if self._open:
            await asyncio.wait(self._open.values(), timeout=timeout_s)

    async def _serve(self, order: Secure, outer: socket.socket, plain: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        up, down = self._joints.written_at(order.peer), self._joints.read_at(order.peer)
        inside = _Inside()
        outside = _Outside(inside, plain, up, down)
        if order.server_name is None:
            shake_hands = partial(loop.connect_accepted_socket, ssl=self._servers[order.port])
        else:
            context, name = self._clients[order.port], order.server_name
            shake_hands = partial(loop.create_connection, ssl=context, server_hostname=name)
        try:
            with suppress(OSError):  # A failed handshake ends the plain socket, as any end does.
                await loop.connect_accepted_socket(lambda: inside, plain)
                await shake_hands(lambda: outside, sock=outer, ssl_shutdown_timeout=FLUSH_S)
                await outside.closed.wait()
                await inside.closed.wait()
        finally:
            for side in (inside, outside):
                if side.transport is not None and not side.closed.is_set():
                    side.transport.abort()
