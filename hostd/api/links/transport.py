"""A link as an asyncio transport, on which the HTTP server runs as on any TCP connection.

While the client is away, the protocol above sees only a connection that is slow. Everything runs on
the event loop.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, cast

from hostd.log import get_logger
from hostd.shared.link_protocol import (
    END_FRAME,
    PING_S,
    SILENCE_S,
    WINDOW_BYTES,
    LinkState,
    ProtocolError,
)

log = get_logger(__name__)

QUEUE_BYTES = 64 * 1024
"""The writer is paused when more than this waits for room in the window."""
JOIN_BYTES_MAX = 64 * 1024
"""Up to this size, a copy is cheaper than a second buffer."""
ACK_S = 1.0
"""Data is answered this often, because on a slow network a ping waits long behind an upload."""
_DETAILS = ("peername", "sockname", "sslcontext")


class _Carrier(asyncio.Protocol):
    """Passes the events of a TCP connection to a link, for as long as it carries that link."""

    def __init__(self, link: LinkTransport, transport: asyncio.Transport) -> None:
        self.transport = transport
        self.is_full = False
        self._link = link
        transport.set_protocol(self)

    def data_received(self, data: bytes) -> None:
        if self._link.carrier is self:
            self._link.receive(data)

    def pause_writing(self) -> None:
        self.is_full = True

    def resume_writing(self) -> None:
        self.is_full = False
        asyncio.get_running_loop().call_soon(self._link.transmit)

    def connection_lost(self, _error: Exception | None) -> None:
        if self._link.carrier is self:
            self._link.carrier = None


class LinkTransport(asyncio.Transport):
    """The host's end of one link."""

    def __init__(self, grace_s: float, on_end: Callable[[], object]) -> None:
        self.grace_s = grace_s
        self.state = LinkState()
        self.carrier: _Carrier | None = None
        self.spare_bytes = 0
        """What may be queued beyond ``QUEUE_BYTES``."""
        self.is_writer_paused = False
        self.drops_unread = False
        """The client's END takes effect at once, even if the protocol has not read everything."""
        self._on_end = on_end
        self._loop = asyncio.get_running_loop()
        self._protocol: asyncio.BaseProtocol = asyncio.Protocol()
        self._details: dict[str, Any] = {}
        self._queue: deque[memoryview] = deque()
        self._queued_bytes = 0
        self._heard_at_s = self._acked_at_s = self._loop.time()
        self._is_reading = True
        self._is_closing = self._is_disconnected = self._has_sent_end = self._is_over = False

    @property
    def is_away(self) -> bool:
        """Whether the client has no carrier, or has missed a ping."""
        return self.carrier is None or self._loop.time() - self._heard_at_s > 2 * PING_S

    @property
    def is_overdue(self) -> bool:
        """Whether the grace period is over. It begins when the client can have noticed the loss."""
        return self._loop.time() - self._heard_at_s > PING_S + SILENCE_S + self.grace_s

    def attach(self, transport: asyncio.Transport, greeting: bytes) -> None:
        """Replace the carrier, and send the end of the handshake on the new one."""
        self.drop_carrier()
        self.carrier = _Carrier(self, transport)
        self._details = {name: transport.get_extra_info(name) for name in _DETAILS}
        self._heard_at_s, self._has_sent_end = self._loop.time(), False
        transport.write(greeting)
        self.transmit()

    def drop_carrier(self) -> None:
        """Break the TCP connection without ending the link."""
        carrier, self.carrier = self.carrier, None
        if carrier is not None:
            carrier.transport.abort()

    def receive(self, data: bytes) -> None:
        """Handle bytes that have arrived on the carrier."""
        self._heard_at_s = self._loop.time()
        try:
            self.state.feed(data)
        except ProtocolError as error:
            log.info("link ended", why=str(error))
            self.abort()
        else:
            self._deliver()

    def transmit(self) -> None:
        """Send what the window and the carrier have room for."""
        state, queue, carrier = self.state, self._queue, self.carrier
        if state.has_ended:
            self._say_goodbye()
            is_stuck = not self._is_reading and (queue or self.drops_unread)
            if is_stuck or self._is_closing or not state.inbox:
                self.abort()
            return
        if carrier is not None and not carrier.is_full and not carrier.transport.is_closing():
            self._send_frames(carrier.transport)
        if self.is_writer_paused and self._queued_bytes <= self.spare_bytes:
            self.is_writer_paused = False
            self._protocol.resume_writing()

    # --- the interface of asyncio.Transport ---

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Queue data. As with uvloop, the bytes behind a memoryview must not change afterwards."""
        if self._is_closing or not data:
            return
        view = memoryview(bytes(data) if isinstance(data, bytearray) else data).cast("B")
        self._queue.append(view)
        self._queued_bytes += len(view)
        if not self.is_writer_paused or self.state.has_ended:
            self.transmit()
        if self._queued_bytes > QUEUE_BYTES + self.spare_bytes and not self.is_writer_paused:
            self.is_writer_paused = True
            self._protocol.pause_writing()

    def close(self) -> None:
        """End the link when the client has received everything."""
        self._is_closing = True
        self.transmit()

    def abort(self) -> None:
        """End the link now."""
        if not self._is_over:
            self._is_over = self._is_closing = True
            self._queue.clear()
            self._queued_bytes = 0
            self._say_goodbye()
            self._loop.call_soon(self._disconnect)
            self._on_end()

    def is_closing(self) -> bool:
        """Return whether nothing more can be written."""
        return self._is_closing

    def pause_reading(self) -> None:
        """Leave what arrives in the inbox."""
        self._is_reading = False

    def resume_reading(self) -> None:
        """Pass on what arrives."""
        if not self._is_reading:
            self._is_reading = True
            self._loop.call_soon(self._deliver)

    def is_reading(self) -> bool:
        """Return whether what arrives is passed on."""
        return self._is_reading

    def get_write_buffer_size(self) -> int:
        """Return the number of bytes that wait for room in the window."""
        return self._queued_bytes

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return ``is_away``, or a detail of the latest carrier."""
        return self.is_away if name == "is_away" else self._details.get(name, default)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """Pass events to this protocol from now on."""
        self._protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        """Return the protocol that gets the events."""
        return self._protocol

    # --- inside ---

    def _send_frames(self, transport: asyncio.Transport) -> None:
        state, queue = self.state, self._queue
        while queue and (room := state.room):
            if len(piece := queue.popleft()) > room:
                queue.appendleft(piece[room:])
                piece = piece[:room]
            self._queued_bytes -= len(piece)
            if len(piece) <= JOIN_BYTES_MAX:
                transport.write(state.send(piece) + piece)
            else:
                transport.writelines((state.send(piece), piece))
        if state.is_ack_due or self._heard_at_s - self._acked_at_s > ACK_S:
            self._acked_at_s = self._heard_at_s
            transport.write(state.ack())
        if self._is_closing and not queue and not self._has_sent_end:
            self._has_sent_end = True
            transport.write(END_FRAME)
            self._loop.call_soon(self._disconnect)

    def _deliver(self) -> None:
        state = self.state
        try:
            while state.inbox and self._is_reading and not self._is_closing:
                if isinstance(protocol := self._protocol, asyncio.BufferedProtocol):
                    buffer = cast("memoryview", protocol.get_buffer(-1))
                    piece = state.consume(len(buffer))
                    buffer[: len(piece)] = piece
                    protocol.buffer_updated(len(piece))
                else:
                    piece = state.consume(WINDOW_BYTES)
                    cast("asyncio.Protocol", protocol).data_received(bytes(piece))
        except BaseException:
            self.abort()
            raise
        self.transmit()

    def _say_goodbye(self) -> None:
        carrier, self.carrier = self.carrier, None
        if carrier is not None and not carrier.transport.is_closing():
            carrier.transport.write(END_FRAME)
            carrier.transport.close()

    def _disconnect(self) -> None:
        if not self._is_disconnected:
            self._is_disconnected = True
            protocol, self._protocol = self._protocol, asyncio.Protocol()
            protocol.connection_lost(None)
