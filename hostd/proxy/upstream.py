"""The server behind a proxy, and an HTTP client for it that changes nothing on the way."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass
from typing import Any

import aiohttp
from aiohttp import web
from aiohttp.connector import Connection
from multidict import MultiMapping
from yarl import URL

from hostd.carrier.client import Carrier
from hostd.proxy.handover import MovableUnixConnector
from hostd.proxy.headers import Headers, end_to_end, listed
from hostd.proxy.messages import body_of, pass_answer
from hostd.proxy.websocket import carry

CONNECT_TIMEOUT_S = 10.0
HEADER_BYTES_MAX = 64 * 1024
MESSAGE_BYTES_MAX = 16 * 2**20
"""A message of a WebSocket is held in memory as a whole. The runner has the same limit."""
REFUSAL_BYTES_MAX, REFUSAL_TIMEOUT_S = 64 * 1024, 10.0
"""The limits for the body of the answer with which a server refuses a WebSocket."""
_CLOSING = aiohttp.ClientWSTimeout(ws_close=2.0)
_OF_HANDSHAKE = tuple(
    f"sec-websocket-{name}" for name in ("accept", "extensions", "key", "protocol", "version")
)


class _ExactRequest(aiohttp.ClientRequest):
    """Keeps the bytes of a head that are not UTF-8, such as the Latin-1 that ``requests`` sends.

    aiohttp drops them, and has no public way to send a head as bytes. A test guards this one.
    """

    _head = b""

    async def send(self, conn: Connection) -> aiohttp.ClientResponse:
        if not "".join((target := self.url.raw_path_qs, *self.headers.values())).isascii():
            lines = [f"{self.method} {target} HTTP/1.1", *map(": ".join, self.headers.items())]
            lines += [] if "Connection" in self.headers else ["Connection: close"]
            self._head = "\r\n".join([*lines, "\r\n"]).encode("utf-8", "surrogateescape")
            # With this, aiohttp checks the head as always, but leaves it to ``write_bytes``.
            self._continue = self.loop.create_future()
            self._continue.set_result(True)
        return await super().send(conn)

    async def write_bytes(self, writer: Any, *more: Any, **named: Any) -> None:
        if self._head:
            writer._headers_buf = self._head
        await super().write_bytes(writer, *more, **named)


def new_session(
    connector: aiohttp.BaseConnector,
    *,
    connect_s: float | None = CONNECT_TIMEOUT_S,
    silent_s: float | None = None,
) -> aiohttp.ClientSession:
    """Return a client that adds no header, keeps no cookie and decompresses nothing."""
    return aiohttp.ClientSession(
        connector=connector,
        timeout=aiohttp.ClientTimeout(total=None, connect=connect_s, sock_read=silent_s),
        cookie_jar=aiohttp.DummyCookieJar(),
        auto_decompress=False,
        skip_auto_headers=("Accept", "Accept-Encoding", "Content-Type", "User-Agent"),
        max_line_size=HEADER_BYTES_MAX,
        max_field_size=HEADER_BYTES_MAX,
        request_class=_ExactRequest,
        middlewares=(_keep_refusal,),
    )


def unix_session(path: object, carrier: Carrier | None = None) -> aiohttp.ClientSession:
    """Return such a client for the server at a Unix socket. A carrier gets its long answers."""
    if carrier is not None:
        return new_session(MovableUnixConnector(str(path), carrier))
    return new_session(aiohttp.UnixConnector(str(path), force_close=True))


def is_websocket(request: web.BaseRequest | aiohttp.ClientRequest) -> bool:
    """Return whether a request is the handshake of a WebSocket."""
    return request.headers.get("Upgrade", "").lower() == "websocket"


class _RefusedError(aiohttp.ClientError):
    """A server has answered a handshake as an ordinary request."""

    def __init__(self, answer: aiohttp.ClientResponse, body: bytes) -> None:
        self.answer = answer
        self.body = body


async def _keep_refusal(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Take the answer to a refused handshake, of which aiohttp would discard the body.

    It would also follow a redirect, by which the server could choose whom the daemon asks.
    """
    answer = await send(request)
    if answer.status == 101 or not is_websocket(request):
        return answer
    try:
        if 300 <= answer.status < 400:
            raise aiohttp.ClientError("the handshake of a WebSocket was redirected")
        async with asyncio.timeout(REFUSAL_TIMEOUT_S):
            await answer.content.readexactly(REFUSAL_BYTES_MAX)
    except asyncio.IncompleteReadError as whole:
        raise _RefusedError(answer, whole.partial) from None
    except TimeoutError:
        pass
    finally:
        answer.close()
    raise _RefusedError(answer, b"")


@dataclass(frozen=True, slots=True)
class Upstream:
    """A server to which requests are passed. Its methods raise aiohttp.ClientError and OSError.

    A ``target`` is a path with its query, and is sent exactly as it is given.
    """

    session: aiohttp.ClientSession
    authority: str = "localhost"
    _: KW_ONLY
    answer_headers: Callable[[MultiMapping[str]], Headers] = end_to_end
    """Chooses the headers of an answer that the client gets."""
    message_bytes_max: int = MESSAGE_BYTES_MAX
    """The limit for a message of a WebSocket; 0 means none."""
    ping_s: float | None = None
    """How often the client of a silent WebSocket is pinged."""
    close_code: Callable[[], int] | None = None
    """Returns the code with which the server's WebSocket is closed, in place of the client's."""
    inspect: Callable[[aiohttp.ClientResponse], Awaitable[None]] | None = None
    """Sees an answer first, and raises if the client shall not get it."""
    before_answer: Callable[[], Awaitable[None]] | None = None
    """``send`` awaits this when the head of an answer has come, and raises what it raises."""

    async def pass_on(
        self, request: web.BaseRequest, target: str, headers: Headers
    ) -> web.StreamResponse:
        """Stream a request or a WebSocket to the server, and its answer back."""
        if is_websocket(request):
            return await self._pass_websocket(request, target, headers)
        body = await body_of(request)
        async with await self.send(request.method, target, headers, body) as answer:
            if self.inspect is not None:
                await self.inspect(answer)
            return await pass_answer(request, answer, self.answer_headers(answer.headers))

    async def send(
        self, method: str, target: str, headers: Headers, body: object = None
    ) -> aiohttp.ClientResponse:
        """Send a request, and return the answer when its head has come. The caller releases it."""
        answer = await self.session.request(
            method, self._url(target), headers=headers, data=body, allow_redirects=False
        )
        try:
            if self.before_answer is not None:
                await self.before_answer()
        except BaseException:
            answer.close()
            raise
        return answer

    def _url(self, target: str) -> URL:
        # As a path, the query is not parsed, so that even a lone question mark stays.
        return URL.build(scheme="http", authority=self.authority, path=target, encoded=True)

    async def _pass_websocket(
        self, request: web.BaseRequest, target: str, headers: Headers
    ) -> web.StreamResponse:
        headers = headers.copy()
        for name in _OF_HANDSHAKE:
            headers.popall(name, None)
        try:
            server = await self.session.ws_connect(
                self._url(target),
                headers=headers,
                protocols=listed(request.headers, "Sec-WebSocket-Protocol"),
                max_msg_size=self.message_bytes_max,
                timeout=_CLOSING,
            )
        except _RefusedError as refused:
            theirs = self.answer_headers(refused.answer.headers)
            theirs.popall("Content-Length", None)
            return web.Response(status=refused.answer.status, headers=theirs, body=refused.body)
        client = web.WebSocketResponse(
            protocols=(server.protocol,) if server.protocol else (),
            heartbeat=self.ping_s,
            max_msg_size=self.message_bytes_max,
            compress=False,
        )
        await carry(request, client, server, self.close_code)
        return client
