"""Routes for the network of a sandbox: its policy, its denials, and connect tokens.

A connect token opens a *gate*: an HTTPS proxy to one port of one sandbox, on a port of its own, so
that the sandbox's pages never have the origin of the web UI. A token is its metadata, the standing
of who made it, and a MAC by the sandbox's key; nothing is stored. Every request is checked, not
only a connection's first.
"""

from __future__ import annotations

import contextlib
import hmac
from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import cached_property

import aiohttp
from aiohttp import web

from hostd.agent.agent import Agent
from hostd.api.auth import owner_rules
from hostd.api.auth.admission import standing_of
from hostd.api.auth.border import own_sandbox
from hostd.api.auth.open_access import OpenAccess
from hostd.api.auth.sessions import COOKIE
from hostd.api.entrance import Entrance, its_host
from hostd.api.forwarding import SET_BY_HOSTS
from hostd.api.reader_address import ReaderAddresses
from hostd.api.route import route
from hostd.control.access.identities import Identities
from hostd.control.access.standing import Standing
from hostd.ids import HostId, is_guest
from hostd.model import ConnectToken, ConnectTokenRequest, Denial, OutboundPolicy, Tunnel
from hostd.proxy import Headers, Upstream, drop_cookies, end_to_end, new_session
from hostd.runtime import Runtime
from hostd.runtime.network.tunnels import CONNECT_TIMEOUT_S, Tunnels
from hostd.sandbox import Sandbox
from hostd.sandbox.policy import NetworkPolicy

TOKEN = "_modal_connect_token"  # noqa: S105 - the name of a query parameter and a cookie
VERIFIED = "x-verified-user-data"
SHUTDOWN_TIMEOUT_S = 0.1
"""For requests to a sandbox that has ended."""


def _token(sandbox: Sandbox, port: int, content: str) -> str:
    mac = hmac.digest(sandbox.key, f"{port} {content}".encode(), "sha256")
    return mac.hex() + content


@dataclass(frozen=True)
class _Gate:
    sandbox: Sandbox
    policy: NetworkPolicy
    port: int
    session: aiohttp.ClientSession
    identities: Identities

    @cached_property
    def _access(self) -> OpenAccess:
        return OpenAccess(self.identities)

    def _is_good(self, token: str) -> bool:
        return token.isascii() and hmac.compare_digest(
            token, _token(self.sandbox, self.port, token[64:])
        )

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        if not request.remote or not self.policy.admits(request.remote):
            return web.Response(status=403, text="this address is not in inbound_cidr_allowlist")
        bearer = request.headers.get("Authorization", "").partition(" ")[2]
        given = (bearer, request.query.get(TOKEN, ""), request.cookies.get(TOKEN, ""))
        token = next(filter(self._is_good, given), None)
        metadata, _, by = (token or "")[64:].partition(".")
        standing = Standing.parse(by) if by else None
        if token is None or (standing and not await standing.is_confirmed(self.identities)):
            text = "the connect token is missing, wrong, or has ended"
            return web.Response(status=401, text=text, headers={"WWW-Authenticate": "Bearer"})
        if self.session.closed:
            return web.Response(status=502, text="the sandbox has ended")
        self.sandbox.touch()
        headers = _headers(request, bytes.fromhex(metadata).decode())
        if standing is None:
            return await self._pass_on(request, headers)
        with self._access.during(request, standing):
            return await self._pass_on(request, headers)

    async def _pass_on(self, request: web.BaseRequest, headers: Headers) -> web.StreamResponse:
        server = Upstream(self.session, f"{self.policy.address}:{self.port}")
        try:
            return await server.pass_on(request, request.raw_path, headers)
        except aiohttp.ClientError, OSError:
            return web.Response(status=502, text=f"port {self.port} of the sandbox does not answer")


def _headers(request: web.BaseRequest, metadata: str) -> Headers:
    """For the server in the sandbox: nothing forged, and no cookie of hostd's."""
    own = {
        VERIFIED: metadata,
        "host": request.headers.get("Host", ""),
        "x-forwarded-for": request.remote or "",
        "x-forwarded-proto": "https",
    }
    # WSGI servers take an underscore for a hyphen.
    forged = {name for name in map(str.lower, request.headers) if name.replace("_", "-") in own}
    headers = end_to_end(request.headers, SET_BY_HOSTS | forged)
    headers.update({name: value for name, value in own.items() if value})
    return drop_cookies(headers, COOKIE, TOKEN)  # Browsers send a host's cookies to all its ports.


@contextlib.asynccontextmanager
async def open_gate(
    identities: Identities, tunnels: Tunnels, sandbox: Sandbox, port: int
) -> AsyncIterator[Tunnel]:
    """Take connect tokens for a port of a sandbox as long as the block lasts."""
    name = f"{sandbox.id}/gate-{port}"
    connector = aiohttp.TCPConnector(force_close=True)
    async with new_session(connector, connect_s=CONNECT_TIMEOUT_S) as session:
        gate = _Gate(sandbox, sandbox.networked(), port, session, identities)
        server = web.Server(
            gate.answer, handler_cancellation=True, access_log=None, auto_decompress=False
        )
        try:
            async with tunnels.listen(server, port, kind="tls", lasts_as=name) as tunnel:
                yield tunnel
        finally:
            await server.shutdown(SHUTDOWN_TIMEOUT_S)


@route(
    "POST /sandboxes/{id}/tokens",
    public=False,
    on_host=its_host,
    status=201,
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
    event="made a connect token for sandbox {}",
)
async def create_connect_token(
    host_id: HostId,
    identities: Identities,
    tunnels: Tunnels,
    addresses: ReaderAddresses,
    entrance: Entrance,
    request: web.Request,
    ref: str,
    wanted: ConnectTokenRequest,
) -> ConnectToken:
    """Make a connect token for an HTTP server in it."""
    sandbox, port = await entrance.sandbox(request, ref), wanted.port
    content = wanted.user_metadata.encode().hex()
    tunnel = await sandbox.gate(port, open_gate(identities, tunnels, sandbox, port))
    standing = standing_of(request, "user")
    if not standing.is_lasting and not is_guest(host_id):  # A guest knows no users.
        content += "." + standing.text
    token = _token(sandbox, port, content)
    return ConnectToken(tunnel=addresses.tunnel_for(request, tunnel), token=token)


@route(
    "PUT /sandboxes/{id}/network",
    public=False,
    on_host=its_host,
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
    event="changed the network of sandbox {}",
)
async def set_outbound_policy(
    entrance: Entrance, request: web.Request, ref: str, wanted: OutboundPolicy
) -> OutboundPolicy:
    """Replace what it may reach."""
    await (await entrance.sandbox(request, ref)).networked().set_outbound(wanted)
    return wanted


@route(
    "GET /sandboxes/{id}/denials",
    public=False,
    on_host=its_host,
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
)
async def list_denials(
    runtime: Runtime, agent: Agent, entrance: Entrance, request: web.Request, ref: str
) -> list[Denial]:
    """What its network policy refused.

    The sandbox may have ended lately.
    """
    sandbox = agent.find(ref, Sandbox) or await entrance.sandbox(request, ref)
    await runtime.refusals.look()
    return sandbox.policy.denials if sandbox.policy is not None else []
