"""The web site of a workspace: checks a browser's pass, and leads it to a tool.

The site has a host name of its own (``auth/workspace_passes.py``). Requests for it come on the web
port, or through a connection that ``hostctl workspace open`` carries over the API. The workspace's
host answers them.

- ``/jupyter/`` and ``/code/`` are the tools. While one does not run, a page starts it.
- ``/``, ``/enter`` and ``/terminal/`` are that page too (``ui/workspace.js``); ``/ui/`` has files.
- ``/api/v1/`` has the few requests of that page. It is not the cluster's API.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import cached_property, partial

import aiohttp
import msgspec
from aiohttp import web

from hostd.agent.agent import Agent
from hostd.api import webui
from hostd.api.auth.admission import FORWARDED
from hostd.api.auth.open_access import OpenAccess
from hostd.api.auth.sessions import COOKIE
from hostd.api.auth.workspace_passes import LABEL, Visitor, WorkspacePasses
from hostd.api.forwarding import Forwarder
from hostd.api.gateway.custom_domains import host_name_of
from hostd.api.gateway.workspace_proxy import is_page, pass_to_tool
from hostd.api.route import reply
from hostd.api.terminal_session import MESSAGE_BYTES_MAX
from hostd.config import Config
from hostd.control.access.known_rights import KnownRights
from hostd.errors import (
    ConflictError,
    ConnectionError,
    Error,
    NotFoundError,
    PermissionDeniedError,
    to_problem,
)
from hostd.ids import HostId
from hostd.peer.listener import welcome
from hostd.proxy import Headers, Upstream, unix_session
from hostd.runtime import Container, Runtime
from hostd.runtime.network.tunnels import CHUNK_BYTES
from hostd.workspace.browser_tools import SERVERS, start_tool
from hostd.workspace.workspace import Workspace

LINK = "Hostd-Link"
"""The header in which the page shows the code of a link."""
OWN_PAGES = ("/", "/enter", "/terminal/")


@dataclass(frozen=True)
class WorkspaceGate:
    """Answers the requests for the host names of workspaces."""

    config: Config
    host_id: HostId
    passes: WorkspacePasses
    runtime: Runtime
    agent: Agent
    forwarder: Forwarder
    rights: KnownRights

    @cached_property
    def _access(self) -> OpenAccess:
        return OpenAccess(self.passes.identities)

    def takes(self, request: web.BaseRequest) -> bool:
        """Return whether a request on the web port asks for a workspace's name."""
        label, _, zone = host_name_of(request).partition(".")
        zones = ("localhost", self.config.web.domain or None)
        return zone in zones and LABEL.fullmatch(label) is not None

    @contextlib.asynccontextmanager
    async def connection(
        self, name: str
    ) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        """Yield a new connection on which only the requests for one host name are answered."""
        server = web.Server(
            partial(self._answer_at, name),
            handler_cancellation=True,
            access_log=None,
            auto_decompress=False,
        )
        ours, theirs = socket.socketpair()
        transport, _ = await asyncio.get_running_loop().connect_accepted_socket(server, ours)
        try:
            yield await asyncio.open_unix_connection(sock=theirs, limit=CHUNK_BYTES)
        finally:
            transport.abort()

    async def _answer_at(self, name: str, request: web.BaseRequest) -> web.StreamResponse:
        if host_name_of(request) != name:
            return web.Response(status=421, text="use the link that hostctl has printed\n")
        return await self.answer(request)

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer one request. A tab whose request fails gets the workspace's own page."""
        try:
            if request.method == "GET" and request.path.startswith("/ui/"):
                return webui.asset_response(request, *request.path[4:].partition("/")[::2])
            if request.method == "GET" and request.path in OWN_PAGES:
                return webui.workspace_page(request)
            _check_origin(request)
            return await self._answer_visitor(request)
        except Error as error:
            if is_page(request) and not isinstance(error, PermissionDeniedError):
                return webui.workspace_page(request)
            return reply(to_problem(error), status=error.http_status)

    async def _answer_visitor(self, request: web.BaseRequest) -> web.StreamResponse:
        name = host_name_of(request)
        is_link = (request.method, request.path) == ("POST", "/api/v1/session")
        shown = request.headers.get(LINK) if is_link else request.cookies.get(COOKIE)
        visitor = await self.passes.check(shown or "", "link" if is_link else "session", name)
        welcome(request)
        standing, its_host = visitor.statement.standing, visitor.workspace.host_id
        if self.rights.are_too_old:
            await self.rights.cluster.wait_leader(fails_fast=True)
        with self._access.during(request, self.rights.claim(standing)):
            # A request without an address was brought here, and is not passed on again.
            if request.remote and its_host not in ("", self.host_id):
                return await self.forwarder.forward(request, its_host, target="web")
            try:
                if is_link:
                    return _with_cookie(*await self.passes.redeem(visitor, name))
                return await self._answer_here(request, visitor)
            except (aiohttp.ClientError, OSError) as error:
                raise ConnectionError("the server in the workspace does not answer") from error

    async def _answer_here(self, request: web.BaseRequest, visitor: Visitor) -> web.StreamResponse:
        workspace = visitor.workspace
        match request.method, request.path.split("/")[1:]:
            case _, [tool, _, *_] if tool in SERVERS:
                return await pass_to_tool(request, self._container(visitor), tool)
            case "GET", ["api", "v1", "workspace"]:
                return await self._ask_api(request, visitor, f"/workspaces/{workspace.id}")
            case "POST", ["api", "v1", "start"]:
                return await self._ask_api(request, visitor, f"/workspaces/{workspace.id}/start")
            case "GET", ["api", "v1", "terminal"]:
                path = f"/containers/{workspace.container_id}/exec"
                return await self._ask_api(request, visitor, path)
            case "POST", ["api", "v1", "tools", tool] if tool in SERVERS:
                container = self._container(visitor)
                return reply(await start_tool(container, tool))
            case "POST", ["api", "v1", "in-use"]:
                if (running := self.agent.find(workspace.container_id, Workspace)) is not None:
                    running.touch()
                return web.Response(status=204)
            case _:
                raise NotFoundError(f"a workspace has no page {request.path:.200}")

    def _container(self, visitor: Visitor) -> Container:
        with contextlib.suppress(Error):
            if visitor.workspace.container_id:
                return self.runtime.container(visitor.workspace.container_id)
        raise ConflictError(
            f"workspace {visitor.workspace.name} does not run", hint="reload the page to start it"
        )

    async def _ask_api(
        self, request: web.BaseRequest, visitor: Visitor, path: str
    ) -> web.StreamResponse:
        """Put a request to the cluster's API as the visitor, so that all its rules apply."""
        headers = Headers({FORWARDED: msgspec.json.encode(visitor.who).decode()})
        async with unix_session(self.config.socket) as session:
            api = Upstream(session, message_bytes_max=MESSAGE_BYTES_MAX)
            return await api.pass_on(request, f"/api/v1{path}", headers)


def _check_origin(request: web.BaseRequest) -> None:
    """Refuse what another page made the browser send, also if it is only a link that was followed.

    The cookie's ``SameSite`` is not enough, because all names below ``web.domain`` are one site.
    """
    origin = request.headers.get("Origin")
    is_foreign = origin is not None and origin.partition("://")[2] != request.host
    if is_foreign or request.headers.get("Sec-Fetch-Site") not in (None, "none", "same-origin"):
        raise PermissionDeniedError(
            "the request comes from another page than the workspace's own",
            hint="paste the address into a new tab",
        )


def _with_cookie(value: str, lifetime_s: int) -> web.Response:
    response = web.Response(status=204)
    response.set_cookie(
        COOKIE, value, max_age=lifetime_s, path="/", secure=True, httponly=True, samesite="Strict"
    )
    return response
