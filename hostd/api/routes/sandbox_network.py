"""Routes for the network of a sandbox: its policy, its denials, and connect tokens.

A connect token opens a *gate*: an HTTPS proxy to one port of one sandbox, on a port of its own, so
that the sandbox's pages never have the origin of the web UI. A token is its metadata, the standing
of who made it, and a MAC by the sandbox's key; nothing is stored. Every request is checked, not
only a connection's first.
"""

from __future__ import annotations

import contextlib
import hmac
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from functools import cached_property

import aiohttp
from aiohttp import web

from hostd.api.auth.admission import standing_of
from hostd.api.auth.open_access import OpenAccess
from hostd.api.auth.sandbox_border import for_code
from hostd.api.auth.sessions import COOKIE
from hostd.api.forwarding import BEGUN, end_to_end, proxy
from hostd.api.reader_address import tunnel_for
from hostd.api.route import Route, body_of, reply, reply_list
from hostd.api.routes.sandboxes import ONE, running_of, there
from hostd.api.services import services_of
from hostd.control.access.standing import Standing
from hostd.control.services import Services
from hostd.ids import is_guest
from hostd.model import ConnectToken, ConnectTokenRequest, Denial, OutboundPolicy, Tunnel
from hostd.runtime.network.tunnels import CONNECT_TIMEOUT_S, Tunnels
from hostd.sandbox import Sandbox
from hostd.sandbox.policy import NetworkPolicy

TOKEN = "_modal_connect_token"  # noqa: S105 - the name of a query parameter and a cookie
VERIFIED = "x-verified-user-data"
MESSAGE_BYTES_MAX = 16 * 2**20
"""Of a WebSocket: a message is held in memory as a whole."""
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
    services: Callable[[], Services]
    """A gate that outlived a daemon is open before the next one has all its services."""

    @cached_property
    def _access(self) -> OpenAccess:
        return OpenAccess(self.services())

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
        if token is None or (standing and not await standing.is_confirmed(self.services())):
            text = "the connect token is missing, wrong, or has ended"
            return web.Response(status=401, text=text, headers={"WWW-Authenticate": "Bearer"})
        if self.session.closed:
            return web.Response(status=502, text="the sandbox has ended")
        self.sandbox.touch()
        url = f"http://{self.policy.address}:{self.port}/{request.path_qs.removeprefix('/')}"
        headers = _headers(request, bytes.fromhex(metadata).decode())
        if standing is None:
            return await self._pass_on(request, url, headers)
        with self._access.during(request, standing):
            return await self._pass_on(request, url, headers)

    async def _pass_on(
        self, request: web.BaseRequest, url: str, headers: dict[str, str]
    ) -> web.StreamResponse:
        try:
            return await proxy(
                request, self.session, url=url, headers=headers, message_bytes_max=MESSAGE_BYTES_MAX
            )
        except (aiohttp.ClientError, OSError):
            if request.get(BEGUN) and request.transport is not None:
                request.transport.abort()  # Half an answer must not look like a whole one.
            return web.Response(status=502, text=f"port {self.port} of the sandbox does not answer")


def _headers(request: web.BaseRequest, metadata: str) -> dict[str, str]:
    """For the server in the sandbox: nothing forged, and no cookie of hostd's."""
    own = {
        VERIFIED: metadata,
        "host": request.headers.get("Host", ""),
        "x-forwarded-for": request.remote or "",
        "x-forwarded-proto": "https",
        # Browsers send a host's cookies to all its ports.
        "cookie": ";".join(
            each
            for each in request.headers.get("Cookie", "").split(";")
            if each.partition("=")[0].strip() not in (COOKIE, TOKEN)
        ).strip(),
    }
    # WSGI servers take an underscore for a hyphen.
    kept = {k: v for k, v in end_to_end(request).items() if k.lower().replace("_", "-") not in own}
    return kept | {name: value for name, value in own.items() if value}


async def _refuse_redirect(*_: object) -> None:
    """A WebSocket handshake follows redirects: the sandbox would choose whom the daemon asks."""
    raise aiohttp.ClientError("redirected")


@contextlib.asynccontextmanager
async def open_gate(
    services: Callable[[], Services], tunnels: Tunnels, sandbox: Sandbox, port: int
) -> AsyncIterator[Tunnel]:
    """Take connect tokens for a port of a sandbox as long as the block lasts."""
    name = f"{sandbox.id}/gate-{port}"
    trace = aiohttp.TraceConfig()
    trace.on_request_redirect.append(_refuse_redirect)
    async with aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(force_close=True),
        timeout=aiohttp.ClientTimeout(total=None, connect=CONNECT_TIMEOUT_S),
        cookie_jar=aiohttp.DummyCookieJar(),
        auto_decompress=False,
        skip_auto_headers=("Accept-Encoding", "Content-Type", "User-Agent"),
        trace_configs=[trace],
    ) as session:
        gate = _Gate(sandbox, sandbox.networked(), port, session, services)
        server = web.Server(
            gate.answer, handler_cancellation=True, access_log=None, auto_decompress=False
        )
        try:
            async with tunnels.listen(server, port, kind="tls", lasts_as=name) as tunnel:
                yield tunnel
        finally:
            await server.shutdown(SHUTDOWN_TIMEOUT_S)


@there
async def create_connect_token(request: web.Request) -> web.Response:
    """POST /api/v1/sandboxes/{id}/tokens."""
    wanted = await body_of(request, ConnectTokenRequest)
    sandbox, port = await running_of(request), wanted.port
    services, content = services_of(request), wanted.user_metadata.encode().hex()
    tunnel = await sandbox.gate(port, open_gate(lambda: services, services.tunnels, sandbox, port))
    standing = standing_of(request, "user")
    if not standing.is_lasting and not is_guest(services.host_id):  # A guest knows no users.
        content += "." + standing.text
    token = _token(sandbox, port, content)
    return reply(
        ConnectToken(tunnel=tunnel_for(services, request, tunnel), token=token), status=201
    )


@there
async def set_outbound_policy(request: web.Request) -> web.Response:
    """PUT /api/v1/sandboxes/{id}/network."""
    wanted = await body_of(request, OutboundPolicy)
    await (await running_of(request)).networked().set_outbound(wanted)
    return reply(wanted)


@there
async def list_denials(request: web.Request) -> web.Response:
    """GET /api/v1/sandboxes/{id}/denials: also of one that ended lately."""
    services = services_of(request)
    sandbox = services.agent.find(request.match_info["id"], Sandbox) or await running_of(request)
    await services.runtime.refusals.look()
    return reply_list(sandbox.policy.denials if sandbox.policy is not None else [])


ROUTES = for_code(
    Route(
        "POST",
        ONE + "/tokens",
        create_connect_token,
        "Make a connect token for an HTTP server in it",
        request=ConnectTokenRequest,
        reply=ConnectToken,
    ),
    Route(
        "PUT",
        ONE + "/network",
        set_outbound_policy,
        "Replace what it may reach",
        request=OutboundPolicy,
        reply=OutboundPolicy,
    ),
    Route(
        "GET",
        ONE + "/denials",
        list_denials,
        "What its network policy refused",
        reply=Denial,
        many=True,
    ),
)
