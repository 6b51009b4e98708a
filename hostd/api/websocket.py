"""The server's end of a client stream: a WebSocket (RFC 6455) for large messages and short waits.

aiohttp admits the request and hands over the connection. Its own WebSocket copies a large message
five times on the way in, and wakes a task for every message. Here a large message is received into
the memory where it stays, a small one is handled in the callback that received it, and what is sent
is not joined. Clients of ours mask with a key of zero, which costs nothing to undo.

Everything runs on the event loop. ``on_message`` is called for every message, in order, and must
not block; it may call ``send`` and ``close``.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Sequence

from aiohttp import web

from hostd.api.links.grace import grace_of
from hostd.errors import InvalidError
from hostd.memory import large_buffer
from hostd.runner import websocket_frames as frames
from hostd.runner.websocket_frames import BINARY, CLOSE, CONTINUATION, PING, PONG, frame_head

Buffer = bytes | bytearray | memoryview

BUFFER_BYTES = 256 * 1024
"""Messages that fit are copied out of the buffer; larger ones get memory of their own."""
JOIN_BYTES_MAX = 64 * 1024
"""Smaller messages are sent as one piece: a copy is cheaper than a second system call."""
PING_S = 15.0
SILENCE_S = 50.0
"""With nothing heard for this long, pongs included, the client counts as gone."""


class Violation(Exception):
    """The client does not speak the protocol; the connection ends with this code."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


class ServerSocket(asyncio.BufferedProtocol):
    """One connection."""

    def __init__(self, request: web.Request, *, message_bytes_max: int) -> None:
        """Take the connection over from aiohttp.

        Raises:
            InvalidError: the request does not ask for a WebSocket.
        """
        key = request.headers.get("Sec-WebSocket-Key")
        if key is None or request.headers.get("Upgrade", "").lower() != "websocket":
            raise InvalidError(f"{request.path} is a WebSocket: the request must ask for one")
        self._message_bytes_max = message_bytes_max
        self._loop = asyncio.get_running_loop()
        self.on_message: Callable[[memoryview], None] = lambda _: None
        self.on_writable: Callable[[], None] = lambda: None
        """There is room to send again."""
        self.is_closed = False
        self.close_code: int | None = None
        """With which the client said good-bye."""
        self.may_write = True
        """False while the client reads more slowly than we send."""
        self._ended = asyncio.Event()
        self._buffer = memoryview(bytearray(BUFFER_BYTES))
        self._start = self._end = 0
        self._large: memoryview | None = None
        """A frame that is too long for the buffer, as far as ``_have`` received."""
        self._have = 0
        self._fragments: list[Buffer] = []
        self._heard_at = self._loop.time()
        self._silence_s = SILENCE_S + (grace_of(request) or 0)
        assert request.transport is not None
        self._transport = request.transport
        self._before = self._transport.get_protocol()
        accept = frames.accept_value(key.encode())
        self._transport.write(
            b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            b"Sec-WebSocket-Accept: " + accept + b"\r\n\r\n"
        )
        # A transport chooses how it reads when it begins to.
        self._transport.pause_reading()
        self._transport.set_protocol(self)
        self._timer = self._loop.call_later(PING_S, self._look)

    def begin(self) -> None:
        """Receive from now on."""
        if not self.is_closed:
            self._transport.resume_reading()

    async def wait_closed(self) -> None:
        """Return when the connection has ended."""
        await self._ended.wait()

    def send(self, parts: Sequence[Buffer]) -> None:
        """Send one binary message, the parts joined; they must not change any more."""
        if self.is_closed:
            return
        size = sum(map(len, parts))
        head = frame_head(BINARY, size)
        if size <= JOIN_BYTES_MAX:
            self._transport.write(b"".join((head, *parts)))
            return
        self._transport.write(head)
        for part in parts:
            if len(part):
                self._transport.write(part)

    def close(self, code: int = 1000, reason: bytes = b"") -> None:
        """Say good-bye; what was sent before arrives before it."""
        if not self.is_closed:
            payload = struct.pack(">H", code) + reason[:120]
            self._transport.write(frame_head(CLOSE, len(payload)) + payload)
            self.is_closed = True
            self._transport.close()

    # --- what the transport calls ---

    def get_buffer(self, _sizehint: int) -> memoryview:
        """Where the next bytes go."""
        if self._large is not None:
            return self._large[self._have :]
        return self._buffer[self._end :]

    def buffer_updated(self, nbytes: int) -> None:
        """So many bytes arrived there."""
        self._heard_at = self._loop.time()
        if self.is_closed:
            return
        try:
            if self._large is None:
                self._end += nbytes
                self._read_frames()
                return
            self._have += nbytes
            if self._have == len(self._large):
                frame, self._large = self._large, None
                self._start = self._end = 0
                self._accept(frame)
        except Violation as violation:
            self.close(violation.code, str(violation).encode())

    def eof_received(self) -> bool:
        """The client sends nothing more: it is gone."""
        return False

    def pause_writing(self) -> None:
        """The client reads too slowly."""
        self.may_write = False

    def resume_writing(self) -> None:
        """It has caught up."""
        self.may_write = True
        self.on_writable()

    def connection_lost(self, exc: Exception | None) -> None:
        """The connection has ended, from whichever side."""
        self.is_closed = True
        self._timer.cancel()
        self._ended.set()
        # aiohttp counts its connections; this also cancels the request's handler.
        self._before.connection_lost(exc)

    # --- frames ---

    def _read_frames(self) -> None:
        """Handle the whole frames in the buffer, and make room for the next."""
        while not self.is_closed:
            have = self._end - self._start
            if have < 2 or have < (head := frames.head_bytes(self._buffer[self._start + 1])):
                break
            length = frames.payload_bytes(self._buffer, self._start)
            if length > self._message_bytes_max:
                raise Violation(1009, f"a message is {length} bytes")
            total = head + length
            if total > BUFFER_BYTES:
                self._large = large_buffer(total)
                self._large[:have] = self._buffer[self._start : self._end]
                self._have = have
                return
            if have < total:
                break
            frame = memoryview(bytes(self._buffer[self._start : self._start + total]))
            self._start += total
            self._accept(frame)
        if self._start == self._end:
            self._start = self._end = 0
        elif self._start:
            rest = bytes(self._buffer[self._start : self._end])
            self._buffer[: len(rest)] = rest
            self._start, self._end = 0, len(rest)

    def _accept(self, frame: memoryview) -> None:
        """Do what a whole frame says."""
        kind, is_last = frame[0] & frames.KIND, bool(frame[0] & frames.LAST)
        head = frames.head_bytes(frame[1])
        payload = frame[head:]
        if not frame[1] & frames.MASKED or frame[0] & frames.EXTENSIONS:
            raise Violation(1002, "a client's frames are masked and have no extensions")
        if any(key := frame[head - frames.KEY_BYTES : head]):
            payload = memoryview(frames.unmasked(payload, bytes(key)))
        if kind == PING:
            self._transport.write(frame_head(PONG, len(payload)) + payload)
        elif kind == CLOSE:
            self.close_code = int.from_bytes(payload[:2], "big")
            self.close()
        elif kind != PONG:
            self._accept_data(kind, payload, is_last=is_last)

    def _accept_data(self, kind: int, payload: memoryview, *, is_last: bool) -> None:
        if kind not in (BINARY, CONTINUATION) or (kind == CONTINUATION) != bool(self._fragments):
            raise Violation(1003, f"a frame of kind {kind} is not expected")
        if is_last and not self._fragments:
            self.on_message(payload)
            return
        self._fragments.append(payload)
        if sum(map(len, self._fragments)) > self._message_bytes_max:
            raise Violation(1009, "a message is too long")
        if is_last:
            whole, self._fragments = b"".join(self._fragments), []
            self.on_message(memoryview(whole))

    def _look(self) -> None:
        """Ask whether the client is still there, or give it up."""
        if self._loop.time() - self._heard_at > self._silence_s:
            self._transport.abort()
            return
        self._transport.write(frame_head(PING, 0))
        self._timer = self._loop.call_later(PING_S, self._look)
