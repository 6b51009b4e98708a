"""Routes that let a browser into a workspace. ``gateway/workspace_gate.py`` answers the browser."""

from __future__ import annotations

import msgspec
from aiohttp import web

from hostd.api.auth.admission import Who, identity_of
from hostd.api.gateway.tunnels import carry
from hostd.api.gateway.workspace_gate import WorkspaceGate
from hostd.api.reader_address import ReaderAddresses
from hostd.api.route import route
from hostd.api.routes.endpoints import url_at_domain
from hostd.config import Config
from hostd.control.hosts.host_client import HERE
from hostd.control.work.workspaces import WorkspaceControl
from hostd.errors import ConflictError, InvalidError
from hostd.model.workspace_browser import BrowserAccess, BrowserLink, BrowserLinkRequest, LocalName
from hostd.peer.people import is_beyond_loopback

NEEDS_WILDCARD = (
    "an admin can point a wildcard name such as *.lab.example.org at a host, set web.domain to"
    ' "lab.example.org", and set web.listen = "0.0.0.0:7902"'
)


def _zone(config: Config, addresses: ReaderAddresses, request: web.Request) -> str:
    """Return the domain below which the caller's browser reaches workspaces; empty if none.

    A web port on the loopback has no TLS, and serves only a browser on the same machine.
    """
    if is_beyond_loopback(config.web.listen):
        return config.web.domain
    reader = addresses.reader_of(request)
    is_local = reader.host_id == addresses.host_id and not reader.is_remote
    return "localhost" if config.web.listen and is_local else ""


@route("GET /workspace-access", public=False, here=True)
async def show_browser_access(
    config: Config, addresses: ReaderAddresses, request: web.Request
) -> BrowserAccess:
    """Say whether a browser can reach workspaces without hostctl."""
    is_direct = bool(_zone(config, addresses, request))
    return BrowserAccess(is_direct=is_direct, hint="" if is_direct else NEEDS_WILDCARD)


@route(
    "POST /workspaces/{id}/links", public=False, status=201, here=True, event="opened workspace {}"
)
async def make_browser_link(
    config: Config,
    addresses: ReaderAddresses,
    workspaces: WorkspaceControl,
    gate: WorkspaceGate,
    request: web.Request,
    who: Who,
    ref: str,
    wanted: BrowserLinkRequest,
) -> BrowserLink:
    """Make a link that lets one browser into a workspace."""
    await gate.rights.catch_up()  # The workspace may be brand new.
    workspace = await workspaces.find(who, ref)
    if (name := wanted.local_name) is not None:
        site = f"http://{name}:{wanted.local_port}/"
    elif zone := _zone(config, addresses, request):
        name = gate.passes.name_in(zone, workspace)
        site = url_at_domain(config.web, name)
    else:
        raise ConflictError(
            "this lab has no wildcard name at which a browser could reach workspaces",
            hint=f"run hostctl workspace open {workspace.name}; or {NEEDS_WILDCARD}",
        )
    code, ends_at_us = gate.passes.link(who, workspace, name)
    if gate.rights.cluster.leader() is not None:
        await workspaces.note_connection(who, workspace)
    # What follows the "#" is not sent to servers or noted in their logs.
    query = f"?tool={wanted.tool}" if wanted.tool else ""
    return BrowserLink(url=f"{site}enter{query}#{code}", ends_at_us=ends_at_us)


async def _workspaces_host(
    workspaces: WorkspaceControl, gate: WorkspaceGate, request: web.Request
) -> web.StreamResponse | None:
    """Refuse another person's workspace, and let the host that has its home answer."""
    workspace = await workspaces.find(identity_of(request), request.match_info["id"])
    if HERE in request.headers:
        return None
    return await gate.forwarder.ask_host_of_work(request, workspace.host_id, request.path_qs)


@route(
    "GET /workspaces/{id}/browser",
    public=False,
    query=(("local_name", "the host name that the browser asks for, as in the link"),),
    media="application/octet-stream",
    role="user",
    on_host=_workspaces_host,
    without_leader=True,
)
async def carry_browser(gate: WorkspaceGate, request: web.Request) -> web.StreamResponse:
    """One TCP connection of a browser to a workspace, as a WebSocket.

    Messages are binary, and an empty one ends a direction. The browser must still show its pass.
    """
    name = msgspec.convert(request.query.get("local_name", ""), LocalName)
    socket = web.WebSocketResponse(compress=False)
    if not socket.can_prepare(request):
        raise InvalidError("this route takes only a WebSocket", hint="hostctl workspace open NAME")
    async with gate.connection(name) as streams:
        return await carry(request, socket, *streams)
