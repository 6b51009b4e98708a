"""One web request on its way to a container and back.

The request is an input of its function, in a call of its own: it waits in the line, starts
containers, has the function's timeout and is cancelled when its client goes. The container that got
the input connects to this host (``agent/functions/web_hub.py``); on that connection we are an HTTP
client. On the leader, a small request goes whole with the input, and its response may come with the
answer: two messages on the connection that the container has anyway.
"""

from __future__ import annotations

import asyncio
import hashlib
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import aiohttp
import msgspec
from aiohttp import web
from aiohttp.client_proto import ResponseHandler
from multidict import CIMultiDict, MultiMapping

from hostd.agent.functions.web_hub import FarConnection, WebHub, WritingConnection
from hostd.api.auth.endpoint_passes import PASS_COOKIE
from hostd.api.auth.sessions import COOKIE
from hostd.api.forwarding import WEB_PING_S
from hostd.api.gateway.web_leader import Asker, LeaderLostError, WebCall, WebLeader
from hostd.api.gateway.web_pages import PAGE_COOKIE
from hostd.carrier.client import Carrier
from hostd.errors import ConnectionError, Error, from_problem, to_problem
from hostd.functions.calls import PageRole
from hostd.ids import CallId, FunctionId, HostId, new_id
from hostd.model import OutputStatus
from hostd.proxy import (
    Headers,
    MovableConnection,
    Upstream,
    drop_cookies,
    end_to_end,
    new_session,
    seen_from,
)

AFFINITY_COOKIE = "hostd_affinity"
"""An app may set this cookie to name a session itself."""
GRADIO_ROUTES = "/gradio_api/"
"""Gradio keeps uploads and its queue in one process, and its Python client names no session."""
SERVER_DEATHS_MAX = 2
"""So often a request goes to the next container when it has found a server dead."""
END_WAIT_S = 2.0
"""Between the end of a connection and the news of why: a container that dies is reaped first."""
FRAMING = frozenset({"content-length"})
"""Headers of a small response that are made anew."""


class ContainerConnector(aiohttp.BaseConnector):
    """Gives an HTTP client the connection that a container opened, by the key in the URL's host."""

    def __init__(self, carrier: Carrier) -> None:
        super().__init__(force_close=True, limit=0)
        self._carrier = carrier
        self._sockets: dict[str, socket.socket] = {}

    def add(self, key: str, connection: socket.socket) -> None:
        """Have this connection ready for one request."""
        self._sockets[key] = connection

    async def _create_connection(self, req: Any, traces: Any, timeout: Any) -> ResponseHandler:
        """What connectors differ in (so do aiohttp's own)."""
        connection = self._sockets.pop(req.url.raw_host, None)
        if connection is None:  # aiohttp tries again what can be repeated; this connection is gone.
            raise aiohttp.ServerDisconnectedError("the container closed the connection")

        def is_lost() -> bool:
            return isinstance(connection, FarConnection) and not connection.has_ended

        loop = asyncio.get_running_loop()
        _, protocol = await loop.connect_accepted_socket(
            lambda: MovableConnection(loop, self._carrier, is_lost), connection
        )
        return protocol


class WebClient:
    """Sends requests into containers."""

    def __init__(self, hub: WebHub, leader: WebLeader, host_id: HostId, carrier: Carrier) -> None:
        self.hub = hub
        self.carrier = carrier
        self.leader = leader
        self.host_id = host_id
        self.connector = ContainerConnector(carrier)
        self.session = new_session(self.connector, connect_s=None)

    async def close(self) -> None:
        """End every connection."""
        await self.leader.close()
        await self.session.close()


@dataclass(frozen=True, slots=True)
class SmallResponse:
    """A whole response."""

    status: int
    reason: str
    headers: CIMultiDict[str]
    body: bytes


class Exchange:
    """A request that a function shall answer; the CallSink of its call."""

    def __init__(
        self,
        client: WebClient,
        function_id: FunctionId,
        small: bytes = b"",
        *,
        session: str,
        asker: Asker | None = None,
        page: PageRole = "",
    ) -> None:
        """Prepare a request.

        Args:
            client: sends it.
            function_id: answers it.
            small: the whole request, when it may go with the input.
            session: see ``session_of``.
            asker: who asks, if the function is a served model.
            page: what the request is to a browser's page.
        """
        self._client = client
        self._function_id = function_id
        self._key, self._coming = client.hub.expect(client.host_id)
        self._small = small
        self._session = session
        self._asker = asker
        self._page = page
        loop = asyncio.get_running_loop()
        self._ended: asyncio.Future[Error | None] = loop.create_future()
        self._begun: asyncio.Future[None] = loop.create_future()
        """Something came: a connection, a response, or the end."""
        self._is_called = False
        self._server_deaths = 0
        self._calls_again = False
        self._waiter: asyncio.Future[None] | None = None
        self._response: SmallResponse | None = None
        self.call_id = CallId(new_id("fc"))

    def begin(self) -> asyncio.Future[None]:
        """Make the call, once; done when a response, a connection or the end has come.

        Raises:
            Error: the call is refused.
        """
        if not self._is_called:
            self._is_called = True
            try:
                self._call()
            except Error as error:
                if not self._ended.done():
                    self._ended.set_result(error)
                raise
            self._coming.add_done_callback(self._begin)
        return self._begun

    def _call(self) -> None:
        payload = _arguments(self._key, self._small)
        call = WebCall(
            self.call_id, self._function_id, payload, self._session, self._asker, self._page
        )
        self._client.leader.call(call, self, self._lose_leader)

    def _lose_leader(self) -> None:
        """Nothing more is heard of the call. A request that has its container goes on."""
        if self._ended.done():
            return
        if self._coming.done():
            self._ended.set_result(None)
        else:
            # From here on no container can take it up, so it cannot run twice.
            self._client.hub.forget(self._key)
            kind = ConnectionError if self._small else LeaderLostError
            self._ended.set_result(kind("the leader has changed"))
        self._begin()

    async def response_within(self, limit_s: float | None) -> SmallResponse | None:
        """The response if it comes whole and in time: the usual case, which needs no task."""
        begun, loop = self.begin(), asyncio.get_running_loop()
        self._waiter = loop.create_future()
        timer = None if limit_s is None else loop.call_later(limit_s, self._wake)
        try:
            if not begun.done():
                await self._waiter
        finally:
            if timer is not None:
                timer.cancel()
        return self._response

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def connect(self) -> Upstream | SmallResponse:
        """Wait until a container takes the request up, and return it or its whole response.

        Raises:
            Error: none will; what the call ended with.
        """
        await self.begin()
        if self._response is not None:
            return self._response
        if not self._coming.done() or self._coming.cancelled():
            error = self._ended.result() if self._ended.done() else None
            raise error or Error("the function did not answer the request")
        self._client.connector.add(self._key, connection := self._coming.result())
        wait = connection.wait_committed if isinstance(connection, WritingConnection) else None
        return Upstream(
            self._client.session,
            self._key,
            answer_headers=forwarded,
            ping_s=WEB_PING_S,
            before_answer=wait,
        )

    async def request(
        self, method: str, target: str, headers: CIMultiDict[str], body: object
    ) -> aiohttp.ClientResponse | SmallResponse:
        """Send a request; the response when its head has come."""
        found = await self.connect()
        if isinstance(found, SmallResponse):
            return found
        return await found.send(method, target, headers, body)

    async def why(self) -> Error | None:
        """Why the connection broke, as the call's end tells; None when it does not, or not soon."""
        await asyncio.wait({self._ended}, timeout=END_WAIT_S)
        return self._ended.result() if self._ended.done() else None

    def _begin(self, _: object = None) -> None:
        if not self._begun.done():
            self._begun.set_result(None)
        self._wake()

    def end(self, reason: str) -> None:
        """Nobody waits for it any more; nothing when it has ended."""
        self._client.hub.forget(self._key)
        if not self._ended.done():
            self._client.leader.cancel(self.call_id, reason)

    # --- what the dispatcher calls -------------------------------------------------------------

    def outputs(
        self, call_id: CallId, index: int, status: OutputStatus, fields: Sequence[bytes]
    ) -> None:
        """Take a small response, or remember a failure that came before one."""
        if status == "yield" and self._response is None:
            self._response = _small_response(bytes(fields[0]))
            self._client.hub.forget(self._key)
            self._begin()
        if self._ended.done():
            return
        if status == "raised":
            kind, text = (bytes(field).decode("utf-8", "replace") for field in fields[:2])
            self._ended.set_result(Error(f"the function raised {kind}: {text}"))
        elif status == "failed":
            error = from_problem(msgspec.json.decode(fields[0]))
            is_unseen = "is_server_dead" in error.fields and not self._coming.done()
            self._calls_again = is_unseen and self._server_deaths < SERVER_DEATHS_MAX
            if not self._calls_again:
                self._ended.set_result(error)

    def done(
        self,
        call_id: CallId,
        problem: dict[str, object] | None,
        phases_us: dict[str, int],
        start: str | None,
    ) -> None:
        """The call has ended: with the response, or without."""
        self._client.leader.forget(call_id)
        if self._calls_again:  # No server has seen the request, so any method may be repeated.
            self._calls_again, self.call_id = False, CallId(new_id("fc"))
            self._server_deaths += 1
            try:
                self._call()
            except Error as error:
                problem = to_problem(error)
            else:
                return
        if not self._ended.done():
            self._ended.set_result(None if problem is None else from_problem(problem))
        self._begin()


def session_of(request: web.BaseRequest, browser_id: str = "") -> str:
    """Return a short name of a request's sticky session, or an empty one if it has none."""
    headers = request.headers
    name = headers.get("Hostd-Session-Id") or headers.get("Modal-Session-Id")
    if not name and AFFINITY_COOKIE in headers.get("Cookie", ""):
        name = request.cookies.get(AFFINITY_COOKIE)
    name = name or browser_id
    if not name and GRADIO_ROUTES in request.raw_path:
        name = seen_from(request)
    # Not hash(): every host must give a session the same name.
    return hashlib.blake2b(name.encode(errors="replace"), digest_size=8).hexdigest() if name else ""


def _arguments(key: str, request: bytes) -> bytes:
    """``((key, request), {})`` as the runner opens it: a pickle of a short text and bytes."""
    text = key.encode("ascii")
    size = len(request).to_bytes(4, "little")
    return b"".join((b"\x80\x04\x8c", bytes([len(text)]), text, b"B", size, request, b"\x86}\x86."))


def small_request(method: str, target: str, headers: CIMultiDict[str], body: bytes) -> bytes:
    """A request as it goes with an input."""
    lines = [f"{method} {target} HTTP/1.1", *(f"{k}: {v}" for k, v in headers.items()), "\r\n"]
    return "\r\n".join(lines).encode("utf-8", "surrogateescape") + body


def _small_response(data: bytes) -> SmallResponse:
    """What a container says is a response; whoever writes it out refuses control characters."""
    head, _, body = data.partition(b"\r\n\r\n")
    first, *lines = head.decode("utf-8", "surrogateescape").split("\r\n")
    code, _, reason = first.partition(" ")[2].partition(" ")
    status = int(code) if code.isdecimal() and len(code) == 3 else 0
    if status < 200:
        return SmallResponse(502, "", CIMultiDict(), b"the function's answer is no response\n")
    headers: CIMultiDict[str] = CIMultiDict()
    for line in lines:
        name, _, value = line.partition(":")
        headers.add(name, value.strip())
    return SmallResponse(status, reason, forwarded(headers, FRAMING), body)


def forwarded(headers: MultiMapping[str], drop: frozenset[str] = frozenset()) -> Headers:
    """Headers that go on to the other side.

    The web UI's cookie belongs to this host name, whatever the port: it never reaches an app, and
    no app sets it. The same holds for the cookies that name a browser and let it into endpoints.
    """
    return drop_cookies(end_to_end(headers, drop), COOKIE, PASS_COOKIE, PAGE_COOKIE)
