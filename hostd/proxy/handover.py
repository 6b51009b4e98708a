"""Hands the rest of a long answer to the carrier, which passes it on outside the daemon's loop.

aiohttp cannot say where in a body's framing it is. So the connection to the server follows the
framing beside it, and an answer moves only when both have found the same number of bytes.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from typing import Any, Final

import aiohttp
from aiohttp import web
from aiohttp.client_proto import ResponseHandler

from hostd.carrier.bodies import Body, ChunkedBody, Filter, SizedBody
from hostd.carrier.client import Carrier
from hostd.carrier.messages import Stream

HEAD_BYTES_MAX: Final = 256 * 1024
FLUSH_POLL_S: Final = 0.02
_CHUNKED: Final = re.compile(rb"(?i)\ntransfer-encoding:[^\n]*chunked[ \t]*\r\n")
_LENGTH: Final = re.compile(rb"(?i)\ncontent-length:[ \t]*([0-9]{1,19})[ \t]*\r\n")
_STATUS: Final = slice(len(b"HTTP/1.1 "), len(b"HTTP/1.1 200"))


class MovableConnection(ResponseHandler):
    """A connection for one request to a server, whose answer may move to the carrier."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        carrier: Carrier,
        is_lost: Callable[[], bool] = lambda: False,
    ) -> None:
        """Once the connection has ended, ``is_lost`` says whether the server has not ended it."""
        super().__init__(loop)
        self._is_lost = is_lost
        self.carrier = carrier
        self.body: Body | None = None
        """The framing as far as it has arrived, or None if the answer cannot move."""
        self.body_bytes = 0
        self._head: bytes | None = b""
        self._is_held = False

    def data_received(self, data: bytes) -> None:
        """Follow the framing, and let aiohttp read the data as always."""
        rest = data if self._head is None else self._read_head(self._head + data)
        if rest and self.body is not None:
            try:
                self.body_bytes += len(self.body.decode(rest))
            except ValueError:
                self.body = None
        super().data_received(data)

    def connection_lost(self, exc: BaseException | None) -> None:
        """Fail a body that only seems to have ended."""
        if self.is_cut() and self._payload is not None and not self._payload.is_eof():
            self._payload.set_exception(aiohttp.ClientPayloadError("the server was lost"))
        super().connection_lost(exc)

    def is_cut(self) -> bool:
        """Return whether a body that ends with its connection was lost on the way instead."""
        return self.body is not None and self.body.ends_at_close and self._is_lost()

    def _read_head(self, data: bytes) -> bytes:
        """Return what follows the head of the final answer."""
        while (end := data.find(b"\r\n\r\n")) >= 0:
            head, data = data[: end + 2], data[end + 4 :]
            status = head[_STATUS]
            if status == b"101" or not status.startswith(b"1"):
                self._head = None
                self.body = None if status == b"101" else _body_after(head)
                return data
        self._head = data if len(data) <= HEAD_BYTES_MAX else None
        return b""

    def hold(self) -> None:
        """Read nothing more from the server, whatever aiohttp's flow control wants."""
        self._is_held = True
        if self.transport is not None and not self.transport.is_closing():
            self.transport.pause_reading()

    def let_go(self) -> None:
        """Go on reading."""
        self._is_held = False
        self.resume_reading()

    def resume_reading(self, resume_parser: bool = True) -> None:
        """Let the parser go on with what it has."""
        super().resume_reading(resume_parser)
        if self._is_held:
            self.hold()


class MovableUnixConnector(aiohttp.BaseConnector):
    """Makes such connections to the server at a Unix socket."""

    def __init__(self, path: str, carrier: Carrier) -> None:
        super().__init__(force_close=True)
        self._path = path
        self._carrier = carrier

    async def _create_connection(self, req: Any, traces: Any, timeout: Any) -> ResponseHandler:
        loop = asyncio.get_running_loop()
        _, protocol = await loop.create_unix_connection(
            lambda: MovableConnection(loop, self._carrier), self._path
        )
        return protocol


def _body_after(head: bytes) -> Body | None:
    length = _LENGTH.search(head)
    if _CHUNKED.search(head):
        return None if length else ChunkedBody()
    return SizedBody(int(length[1])) if length else Body()


class Passage:
    """The body of one answer on its way to the client."""

    def __init__(
        self,
        request: web.BaseRequest,
        answer: aiohttp.ClientResponse,
        response: web.StreamResponse,
        *,
        through: Filter | None = None,
        stall_s: float | None = None,
    ) -> None:
        """``response`` is prepared. ``stall_s`` is how long the client may take nothing."""
        self._request = request
        self._answer = answer
        self._response = response
        self._filter = through
        self._stall_s = stall_s
        self._read_bytes = 0

    async def run(self) -> None:
        """Send the whole body, and leave it to the caller to end the response.

        Raises:
            aiohttp.ClientPayloadError: the server broke off. The client has got whole pieces.
            aiohttp.ClientError, OSError: the client's connection is of no more use.
        """
        pieces, due = 0, 2
        async for piece in self._answer.content.iter_any():
            await self._write(piece)
            pieces += 1
            if pieces == due:  # A short answer never moves, and a refused one is not asked often.
                due *= 2
                if await self._hand_over():
                    return
        if self._filter is not None:
            await self._response.write(self._filter.pass_stream(b""))

    async def _write(self, piece: bytes) -> None:
        self._read_bytes += len(piece)
        await self._response.write(self._filter.pass_stream(piece) if self._filter else piece)

    async def _hand_over(self) -> bool:
        """Return whether the carrier has taken the rest of the body, and has sent it."""
        server = self._answer.connection.protocol if self._answer.connection else None
        if not isinstance(server, MovableConnection) or server.body is None or server.body.is_whole:
            return False
        if self._sink() is None or not server.carrier.wake():
            return False
        server.hold()
        while piece := self._answer.content.read_nowait():
            await self._write(piece)
        await self._flush()
        if (stream := self._stream_of(server)) is not None and (sink := self._sink()) is not None:
            assert server.transport is not None
            source = server.transport.get_extra_info("socket").fileno()
            if (ended := await server.carrier.carry(source, sink, stream)) is not None:
                if ended.outcome == "cut":
                    raise ConnectionResetError("the answer was cut off on its way to the client")
                if ended.outcome == "broken" or server.is_cut():
                    raise aiohttp.ClientPayloadError("the server broke off its answer")
                await self._response.write(ended.tail)
                return True
        server.let_go()
        return False

    def _stream_of(self, server: MovableConnection) -> Stream | None:
        body = server.body
        if body is None or body.is_whole or not server.is_connected():
            return None
        if server.body_bytes != self._read_bytes:
            return None
        length = self._response.content_length
        if length is not None and not (isinstance(body, SizedBody) and body.size == length):
            return None  # The carrier must not send more or less than the client expects.
        is_chunked = "Transfer-Encoding" in self._response.headers
        return Stream(body, self._filter, is_chunked, self._stall_s)

    def _sink(self) -> int | None:
        """Return the socket that takes the client's bytes as they are, if there is one."""
        transport = self._request.transport
        if transport is None or transport.is_closing():
            return None
        if transport.get_extra_info("is_away") is not None:
            return None  # This is a link to the API, which outlives its socket.
        plain = transport.get_extra_info("plain_socket")
        if plain is None and transport.get_extra_info("sslcontext") is None:
            plain = transport.get_extra_info("socket")
        return None if plain is None else int(plain.fileno())

    async def _flush(self) -> None:
        """Wait until the kernel has all that was written. The listener limits this wait."""
        pause_s = 0.0
        while (transport := self._request.transport) and transport.get_write_buffer_size():
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s + 0.001, FLUSH_POLL_S)
