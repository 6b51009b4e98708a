"""Passes requests on to other hosts. ``answering.py`` decides which ones.

What a client may do was checked by the host that it asked; the other host gets the request on its
own unix socket. Bodies and WebSockets are streamed in both directions.

The leader does not carry a session for another host. It checks the request and answers with a
*referral*, and the host that the client has reached then connects to the container's host itself.

A guest passes on the requests of its containers and no others. It is sent nobody's token or cookie,
and a browser takes its answers for data, not for pages of the API's origin.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import aiohttp
import msgspec
from aiohttp import WSCloseCode, web
from multidict import CIMultiDict, MultiMapping

from hostd.api.auth.admission import FORWARDED, caller_of, identity_header, is_from_host, warn
from hostd.api.auth.unix_identity import ADMITTED_AUTHOR, CODE_OF, author_of
from hostd.api.links.grace import grace_of
from hostd.api.problems import PROBLEM
from hostd.api.reader_address import READER, ReaderAddresses
from hostd.control.hosts.host_client import HERE
from hostd.control.lifecycle import Lifecycle
from hostd.errors import ConnectionError, PermissionDeniedError
from hostd.ids import HostId, is_guest
from hostd.log import get_logger
from hostd.peer import Cluster
from hostd.peer.guest_store import Lab
from hostd.proxy import Headers, Upstream, end_to_end, scheme_of, seen_from, unix_session
from hostd.shared.link_protocol import GRACE_HEADER

log = get_logger(__name__)

RELAYED = "Hostd-Relayed"
"""Marks requests to the API that another host passes on."""
REFER, REFERRAL = "Hostd-Refer", "Hostd-Referral"
"""With the first header a host offers to follow a referral, and the second one holds it."""
ITSELF = "itself"
"""With this value of ``REFER``, a host offers to answer itself. Its referral names no host."""
WEB_PING_S = 30.0
"""How often the host that a browser has asked pings its silent WebSocket."""
WEB_MESSAGE_BYTES_MAX = 128 * 2**20
"""A message of a WebSocket is held in memory as a whole, and may be the output of a cell."""
SET_BY_HOSTS = frozenset(
    map(
        str.lower,
        ("X-Forwarded-For", "X-Forwarded-Proto", FORWARDED, CODE_OF, READER, GRACE_HEADER, REFER),
    )
)
"""Headers that are never passed on as a client has sent them."""
_DECOMPRESSED = ("gzip", "deflate", "br", "zstd")
"""The API's server has decompressed a body in these encodings before any handler sees it."""
_OF_CALLER = frozenset(("authorization", "cookie"))
_FROM_GUEST = frozenset(
    (
        "content-type",
        "content-length",
        "content-disposition",
        "cache-control",
        "hostd-version",
        PROBLEM.lower(),
    )
)
_INERT = {"Content-Security-Policy": "sandbox", "X-Content-Type-Options": "nosniff"}


class Referral(msgspec.Struct, frozen=True):
    """The leader has allowed a request, and names the host that shall answer it."""

    host_id: HostId
    path: str
    author: str
    """Whose code asks, if the request comes from a container."""

    def response(self) -> web.Response:
        """Return the leader's answer that carries this referral."""
        return web.Response(status=204, headers={REFERRAL: msgspec.json.encode(self).decode()})


class _ReferredError(Exception):
    """Stops the proxy before it passes a referral on to the client."""

    def __init__(self, referral: Referral, warning: str) -> None:
        self.referral = referral
        self.warning = warning


def wants_referral(request: web.Request) -> bool:
    """Return whether the host that has passed a request on can go to the work's host itself."""
    return REFER in request.headers and is_from_host(request)


@contextmanager
def leading(
    lifecycle: Lifecycle, request: web.BaseRequest, interrupt: Callable[[], None] | None = None
) -> Iterator[None]:
    """Interrupt a request if this host loses the lead. By default that breaks its connection."""
    transport = request.transport
    if transport is None:
        raise ConnectionError("the client has gone")
    lifecycle.led[transport] = interrupt or transport.abort
    try:
        yield
    finally:
        lifecycle.led.pop(transport, None)


def outlast_lead(lifecycle: Lifecycle, request: web.BaseRequest) -> None:
    """Let a request go on if this host loses the lead, because the rest of it needs no leader."""
    if request.transport is not None:
        lifecycle.led.pop(request.transport, None)


def outlast_lead_if(
    lifecycle: Lifecycle, request: web.BaseRequest, condition: Callable[[], bool]
) -> None:
    """Let a request go on if a condition holds at the moment when this host loses the lead."""
    transport = request.transport
    if transport is None or transport not in lifecycle.led:
        return
    interrupt = lifecycle.led[transport]

    def decide() -> None:
        if not condition():
            interrupt()

    lifecycle.led[transport] = decide


@dataclass(frozen=True)
class Forwarder:
    """Passes requests on to other hosts."""

    cluster: Cluster
    lab: Lab | None
    lifecycle: Lifecycle
    addresses: ReaderAddresses
    own_socket: Path

    async def ask_leader(self, request: web.Request, leader: HostId) -> web.StreamResponse:
        """Let the leader answer, or the host to which it refers."""
        if request.body_exists or request.method != "GET" or self.lab is not None:
            return await self.forward(request, leader)
        referral = await self.answer_or_referral(request, leader)
        if not isinstance(referral, Referral):
            return referral
        if not self.reaches(referral.host_id):  # The leader may still reach it.
            return await self.forward(request, leader)
        more = {CODE_OF: referral.author} if caller_of(request) else {}
        return await self.forward(request, referral.host_id, path=referral.path, more=more)

    async def answer_or_referral(
        self, request: web.Request, leader: HostId, *, offer: str = "1"
    ) -> web.StreamResponse | Referral:
        """Pass the leader's answer on to the client, unless it is a referral."""
        try:
            return await self.forward(request, leader, more={REFER: offer})
        except _ReferredError as error:
            if error.warning and offer == ITSELF:
                warn(request, error.warning)
            return error.referral

    async def ask_host_of_work(
        self, request: web.Request, host_id: str, path: str
    ) -> web.StreamResponse | None:
        """Hand a checked request to the host of its container; None if that is this one."""
        outlast_lead(self.lifecycle, request)
        if host_id in ("", self.cluster.host_id):
            return None
        if not (wants_referral(request) and self.reaches(host_id)):
            return await self.forward(request, HostId(host_id), path=path)
        return Referral(HostId(host_id), path, author_of(request)).response()

    def reaches(self, host_id: str) -> bool:
        """Return whether a host is this one, or is connected to it."""
        peers = self.cluster.peers
        return host_id == self.cluster.host_id or (peers is not None and host_id in peers.connected)

    def client_for(self, request: web.Request, leader: HostId) -> aiohttp.ClientSession:
        """Return a client that asks the leader in the name of a request's sender."""
        return aiohttp.ClientSession(
            connector=aiohttp.UnixConnector(str(self._socket_of(leader, "api")), force_close=True),
            headers={**identity_header(request), RELAYED: "1", REFER: "1"},
        )

    async def forward(
        self,
        request: web.BaseRequest,
        host_id: HostId,
        *,
        path: str = "",
        target: Literal["api", "web"] = "api",
        more: dict[str, str] | None = None,
        inspect: Callable[[aiohttp.ClientResponse], Awaitable[None]] | None = None,
    ) -> web.StreamResponse:
        """Let another host answer.

        With a ``path`` it is asked about itself, and asks nobody else. That is percent-encoded.
        """
        headers = end_to_end(request.headers, SET_BY_HOSTS)
        headers.update(identity_header(request) | (more or {}))
        for name in _OF_CALLER if is_guest(host_id) or self.lab is not None else ():
            headers.popall(name, None)
        if self.lab is not None:
            credential = await self.lab.credential(container_of(request))
            headers["Authorization"] = f"Bearer {credential}"
        if path:
            headers[HERE] = "1"
            knows_author = self.cluster.leads or ADMITTED_AUTHOR in request
            if isinstance(request, web.Request) and caller_of(request) and knows_author:
                headers[CODE_OF] = author_of(request)
        if target == "api":
            headers[RELAYED] = "1"
            if (grace_s := grace_of(request)) is not None:
                headers[GRACE_HEADER] = f"{grace_s:g}"
            headers[READER] = msgspec.json.encode(self.addresses.reader_of(request)).decode()
            headers.popall("Host", None)
            if headers.get("Content-Encoding", "").lower() in _DECOMPRESSED:
                del headers["Content-Encoding"]
                headers.popall("Content-Length", None)
        else:
            headers["Host"] = request.headers.get("Host", "")
            headers["X-Forwarded-For"] = seen_from(request)
            headers["X-Forwarded-Proto"] = scheme_of(request)
        of_lab = _unless_referred if REFER in headers else end_to_end
        async with unix_session(self._socket_of(host_id, target)) as session:
            host = Upstream(
                session,
                answer_headers=_from_guest if is_guest(host_id) else of_lab,
                message_bytes_max=WEB_MESSAGE_BYTES_MAX if target == "web" else 0,
                ping_s=WEB_PING_S if target == "web" else None,
                close_code=self._close_code if target == "api" else None,
                inspect=inspect,
            )
            try:
                return await host.pass_on(request, path or request.raw_path, headers)
            except aiohttp.ClientError as error:
                raise ConnectionError(f"host {host_id} did not answer: {error}") from error

    def _socket_of(self, host_id: HostId, target: str) -> Path:
        if host_id == self.cluster.host_id and target == "api":
            return self.own_socket
        assert self.cluster.relay is not None, "a host that is alone leads"
        return self.cluster.relay.path(host_id, target)

    def _close_code(self) -> int:
        """Tell the other host whether the client has left, or will come back through a third."""
        return WSCloseCode.SERVICE_RESTART if self.lifecycle.stopping.is_set() else WSCloseCode.OK


def container_of(request: web.BaseRequest) -> str:
    """On a guest: the container that asks."""
    if (caller := caller_of(request)) is None:
        raise PermissionDeniedError(
            "this host is a guest: only the code in its containers may ask the cluster",
            hint="use hostctl on a host of the lab, or on a laptop",
        )
    return caller


def _unless_referred(headers: MultiMapping[str]) -> Headers:
    if REFERRAL in headers:
        referral = msgspec.json.decode(headers[REFERRAL], type=Referral)
        raise _ReferredError(referral, headers.get("Hostd-Warning", ""))
    return end_to_end(headers)


def _from_guest(headers: MultiMapping[str]) -> Headers:
    kept = [(name, value) for name, value in headers.items() if name.lower() in _FROM_GUEST]
    return CIMultiDict([*kept, *_INERT.items()])
