"""Any host answers any request: those that only the leader can answer are passed on to it.

What a client may do was checked by the host that it asked; the leader gets the request on its own
unix socket. Bodies and WebSockets are streamed in both directions. While nobody leads, requests
wait for the next leader; an election takes about a second. The leader answers when a majority has
confirmed that it leads, so that nobody reads what was true before somebody else's change.

Routes with ``here`` are about the very host that is asked, and so is every request with the header
``Hostd-Here``, by which the leader asks a host about its own containers.

A guest passes on the requests of its containers and no others. It is sent nobody's token or cookie,
and a browser takes its answers for data, not for pages of the API's origin.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass
from typing import Literal

import aiohttp
import msgspec
from aiohttp import WSCloseCode, WSMsgType, web

from hostd.api.auth.admission import FORWARDED, caller_of, identity_header
from hostd.api.auth.unix_identity import CODE_OF, author_of
from hostd.api.problems import PROBLEM, Handler
from hostd.api.reader_address import READER, ReaderAddresses
from hostd.api.route import endpoint_of
from hostd.control.hosts.host_client import HERE
from hostd.control.lifecycle import Lifecycle
from hostd.errors import ConnectionError, PermissionDeniedError
from hostd.ids import HostId, is_guest
from hostd.log import get_logger
from hostd.peer import Cluster
from hostd.peer.guest_store import Lab
from hostd.store import Store

log = get_logger(__name__)

_CLOSING = aiohttp.ClientWSTimeout(ws_close=2.0)
RELAYED = "Hostd-Relayed"
"""Marks requests to the API that another host passes on."""
BEGUN = "begun"
"""Marks a request whose client has the beginning of its answer."""
AGAIN_S = 15.0
"""For another leader to answer, when one was lost."""
PAUSE_S = 0.1
FORWARDED_BYTES = 64 * 1024
_HOP_BY_HOP = frozenset(
    ("connection", "keep-alive", "transfer-encoding", "upgrade", "host", "te", "trailer")
)
_OF_CALLER = frozenset(("authorization", "proxy-authorization", "cookie"))
_FROM_GUEST = frozenset(
    ("content-type", "content-length", "content-disposition", "cache-control", PROBLEM.lower())
)
_INERT = {"Content-Security-Policy": "sandbox", "X-Content-Type-Options": "nosniff"}
_TO_GUEST = "to_guest"


async def pass_on(
    store: Store,
    host_id: HostId,
    cluster: Cluster,
    lab: Lab | None,
    lifecycle: Lifecycle,
    forwarder: Forwarder,
    request: web.Request,
    handler: Handler,
) -> web.StreamResponse:
    """Answer here what can be answered here; pass the rest on to the leader."""
    endpoint = endpoint_of(request)
    if endpoint is None or endpoint.route.here or HERE in request.headers:
        return await handler(request)
    if cluster.leads and cluster.is_alone:
        return await _answer_as_leader(lifecycle, request, handler)
    if lab is not None:
        _container_of(request)
    again_until_s = asyncio.get_running_loop().time() + AGAIN_S
    while True:
        while (leader := await cluster.wait_leader()) == host_id:
            # A leader that was stopped or cut off does not know yet that another one has taken
            # over: what it would read is old.
            await store.barrier()
            if cluster.is_elected:
                return await _answer_as_leader(lifecycle, request, handler)
        try:
            return await forwarder.forward(request, leader)
        except ConnectionError:
            # The leader was lost; a mere question may be put to the next one.
            is_late = asyncio.get_running_loop().time() > again_until_s
            if request.method != "GET" or request.get(BEGUN) or is_late:
                raise
        await asyncio.sleep(PAUSE_S)


async def _answer_as_leader(
    lifecycle: Lifecycle, request: web.Request, handler: Handler
) -> web.StreamResponse:
    with leading(lifecycle, request):
        if (endpoint := endpoint_of(request)) is None or not endpoint.route.state_only:
            await lifecycle.restored.wait()  # A new leader may have to fetch an image first.
        return await handler(request)


@contextmanager
def leading(lifecycle: Lifecycle, request: web.BaseRequest) -> Iterator[None]:
    """While a request is answered here only because this host leads."""
    transport = request.transport
    if transport is None:
        raise ConnectionError("the client has gone")
    lifecycle.led.add(transport)
    try:
        yield
    finally:
        lifecycle.led.discard(transport)


@dataclass(frozen=True)
class Forwarder:
    """Passes requests on to other hosts."""

    cluster: Cluster
    lab: Lab | None
    lifecycle: Lifecycle
    addresses: ReaderAddresses

    async def forward(
        self,
        request: web.BaseRequest,
        host_id: HostId,
        *,
        path: str = "",
        target: Literal["api", "web"] = "api",
    ) -> web.StreamResponse:
        """Let another host answer.

        With a ``path`` it is asked about itself, and asks nobody else.
        """
        relay = self.cluster.relay
        assert relay is not None, "a host that is alone leads"
        socket = relay.path(host_id, target)
        headers = end_to_end(request) | identity_header(request)
        if is_guest(host_id) or self.lab is not None:
            headers = {k: v for k, v in headers.items() if k.lower() not in _OF_CALLER}
            request[_TO_GUEST] = is_guest(host_id)
        if self.lab is not None:
            credential = await self.lab.credential(_container_of(request))
            headers["Authorization"] = f"Bearer {credential}"
        if path:
            headers[HERE] = "1"
            if isinstance(request, web.Request) and caller_of(request) and self.cluster.leads:
                headers[CODE_OF] = author_of(request)
        if target == "api":
            headers[RELAYED] = "1"
            headers[READER] = msgspec.json.encode(self.addresses.reader_of(request)).decode()
        else:
            headers["Host"] = request.headers.get("Host", "")
            headers["X-Forwarded-For"] = seen_from(request)
            headers["X-Forwarded-Proto"] = scheme_of(request)
        path = path or request.path_qs
        connector = aiohttp.UnixConnector(str(socket), force_close=True)
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=10)
        async with aiohttp.ClientSession(
            connector=connector, timeout=timeout, auto_decompress=False
        ) as session:
            try:
                return await proxy(
                    request,
                    session,
                    url=f"http://localhost{path}",
                    headers=headers,
                    is_stopping=self.lifecycle.stopping.is_set,
                )
            except aiohttp.ClientError as error:
                raise ConnectionError(f"host {host_id} did not answer: {error}") from error


def _container_of(request: web.BaseRequest) -> str:
    """On a guest: the container that asks."""
    if (caller := caller_of(request)) is None:
        raise PermissionDeniedError(
            "this host is a guest: only the code in its containers may ask the cluster",
            hint="use hostctl on a host of the lab, or on a laptop",
        )
    return caller


def end_to_end(request: web.BaseRequest) -> dict[str, str]:
    """The headers that a proxy passes on."""
    unsent = _HOP_BY_HOP | {"x-forwarded-for", "x-forwarded-proto"}
    unsent |= {FORWARDED.lower(), CODE_OF.lower(), READER.lower()}
    return {k: v for k, v in request.headers.items() if k.lower() not in unsent}


async def proxy(
    request: web.BaseRequest,
    session: aiohttp.ClientSession,
    *,
    url: str,
    headers: dict[str, str],
    message_bytes_max: int = 0,
    is_stopping: Callable[[], bool] = bool,
) -> web.StreamResponse:
    """Stream a request or WebSocket to a server, and its answer back; aiohttp.ClientError."""
    if request.headers.get("Upgrade", "").lower() == "websocket":
        return await _forward_socket(request, session, url, headers, message_bytes_max, is_stopping)
    return await _forward_request(request, session, url, headers)


def seen_from(request: web.BaseRequest) -> str:
    """X-Forwarded-For with the address that this request came from; none on a unix socket."""
    addresses = [request.headers.get("X-Forwarded-For", ""), request.remote or ""]
    return ", ".join(address for address in addresses if address)


def scheme_of(request: web.BaseRequest) -> str:
    """What the client spoke. Without TLS only another host or a local proxy can ask: it may say."""
    is_secure = request.secure or request.headers.get("X-Forwarded-Proto") == "https"
    return "https" if is_secure else "http"


async def _body_of(request: web.BaseRequest) -> bytes | AsyncIterator[bytes] | None:
    if request.content.at_eof():
        return await request.read() or None  # Whoever chose the host has read it already.
    return request.content.iter_chunked(FORWARDED_BYTES) if request.body_exists else None


async def _forward_request(
    request: web.BaseRequest, session: aiohttp.ClientSession, url: str, headers: dict[str, str]
) -> web.StreamResponse:
    async with session.request(
        request.method, url, headers=headers, data=await _body_of(request), allow_redirects=False
    ) as answer:
        response = web.StreamResponse(status=answer.status, reason=answer.reason)
        to_guest = request.get(_TO_GUEST)
        for name, value in answer.headers.items():
            if name.lower() in _FROM_GUEST if to_guest else name.lower() not in _HOP_BY_HOP:
                response.headers.add(name, value)
        if to_guest:
            response.headers.update(_INERT)
        request[BEGUN] = True
        await response.prepare(request)
        async for piece in answer.content.iter_any():
            await response.write(piece)
        await response.write_eof()
        return response


async def _forward_socket(
    request: web.BaseRequest,
    session: aiohttp.ClientSession,
    url: str,
    headers: dict[str, str],
    bytes_max: int,
    is_stopping: Callable[[], bool],
) -> web.StreamResponse:
    kept = {k: v for k, v in headers.items() if not k.lower().startswith("sec-websocket")}
    offered = request.headers.get("Sec-WebSocket-Protocol", "").split(",")
    protocols = [name.strip() for name in offered if name.strip()]
    try:
        there = await session.ws_connect(
            url,
            headers=kept,
            protocols=protocols,
            max_msg_size=bytes_max,
            compress=0,
            timeout=_CLOSING,
        )
    except aiohttp.WSServerHandshakeError as refused:
        problem = refused.headers.get(PROBLEM) if refused.headers else None
        media = None if problem is None else "application/problem+json"
        return web.Response(status=refused.status, text=problem, content_type=media)

    async def close_there() -> None:
        await there.close(code=WSCloseCode.SERVICE_RESTART if is_stopping() else WSCloseCode.OK)

    # A stopping daemon cancels this handler more than once, which can cut the first close short.
    async with AsyncExitStack() as stack:
        stack.push_async_callback(close_there)
        chosen = (there.protocol,) if there.protocol else ()
        here = web.WebSocketResponse(protocols=chosen, max_msg_size=bytes_max, compress=False)
        request[BEGUN] = True
        await here.prepare(request)
        async with asyncio.TaskGroup() as tasks:
            out = tasks.create_task(_copy(here, there))
            back = tasks.create_task(_copy(there, here))
            try:
                await asyncio.wait((out, back), return_when=asyncio.FIRST_COMPLETED)
            finally:
                out.cancel()
                # Once its reader is cancelled, aiohttp drops a socket without the closing
                # handshake, and the server cannot tell a client that left from a broken relay.
                await close_there()
                back.cancel()
        await here.close(code=there.close_code or 1000)
        return here


async def _copy(
    source: web.WebSocketResponse | aiohttp.ClientWebSocketResponse,
    target: web.WebSocketResponse | aiohttp.ClientWebSocketResponse,
) -> None:
    """Pass on messages until one side has ended."""
    async for message in source:
        try:
            if message.type is WSMsgType.BINARY:
                await target.send_bytes(message.data)
            elif message.type is WSMsgType.TEXT:
                await target.send_str(message.data)
        except (OSError, aiohttp.ClientError):
            return
