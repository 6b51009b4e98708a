"""Who asks, and whether they may: every request comes through ``admit``.

There are five ways in: the host's own unix socket (root and the group hostd, who may do
everything), a token, a browser's session, the credential of a container, and the socket for
Slurm's commands.
A route says what it needs.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import socket
import struct
from pathlib import Path
from typing import Annotated

import msgspec
from aiohttp import web

from hostd.agent.functions.credentials import ContainerCredentials
from hostd.api.auth.open_access import OpenAccess
from hostd.api.auth.parts import auth_parts
from hostd.api.auth.sessions import COOKIE, check_own_page, session_of
from hostd.api.auth.unix_users import identity_as, unix_user_of
from hostd.api.problems import Handler
from hostd.api.route import endpoint_of
from hostd.clock import Clock, scaled
from hostd.config import Config
from hostd.control.access.identities import Identities
from hostd.control.access.renewal import Renewals
from hostd.control.access.standing import Standing
from hostd.control.hosts.host_client import HERE
from hostd.errors import AuthError, PayloadTooLargeError, PermissionDeniedError
from hostd.ids import ContainerId
from hostd.model import Identity, Role, may
from hostd.peer import Cluster
from hostd.peer.listener import welcome
from hostd.peer.pace import PENALTY_S, FailedSignIns
from hostd.runtime.accounts import name_of_uid
from hostd.shared.limits import PUBLIC_BODY_BYTES_MAX
from hostd.store import Store

FORWARDED = "Hostd-Identity"
"""Who asked the host that passes a request on; believed from hostd itself alone."""
IDEMPOTENCY_KEY = "Idempotency-Key"
"""The same in all attempts of one request."""
_CALLER = web.RequestKey("caller", str)
_IDENTITY = web.RequestKey("identity", Identity)
_WARNING = web.RequestKey("warning", str)
_UCRED = struct.Struct("3i")


async def admit(
    config: Config,
    store: Store,
    clock: Clock,
    cluster: Cluster,
    identities: Identities,
    credentials: ContainerCredentials,
    request: web.Request,
    handler: Handler,
) -> web.StreamResponse:
    """Find out who asks, and refuse what they may not do.

    The credential of a container counts at every door, so that another host can pass its requests
    on; it opens the routes that say so.
    """
    endpoint = endpoint_of(request)
    scheme, _, given = request.headers.get("Authorization", "").partition(" ")
    token = given if scheme.lower() == "bearer" else ""
    is_plain = bool(token) and token.isascii()
    container = credentials.container_of(token) if is_plain else None
    if container is not None:
        if endpoint is None or endpoint.guard is None:
            raise PermissionDeniedError(
                f"{request.method} {request.path} is not for code in containers",
                hint="do it from a client: a laptop, or a shell on the host",
            )
        request[_CALLER] = container
        welcome(request)
        return await handler(request)
    if endpoint is None or endpoint.route.without_token:
        return await handler(_small(request))
    identity = await _from_socket(request, config.socket)
    if (user := unix_user_of(request)) is not None:
        identity = await identity_as(request, user)
    if identity is None:
        identity = await (
            _with_token(identities, request, token)
            if given
            else _with_session(store, clock, identities, request)
        )
        welcome(request)
    _check(identity, endpoint.route.needs)
    request[_IDENTITY] = identity
    with request.app[OPEN_ACCESS].during(
        request, await _standing_of(cluster, identities, request, identity)
    ):
        return await handler(request)


def _small(request: web.Request) -> web.Request:
    """The request of anybody, with the limit that its body has."""
    if request.match_info.http_exception is not None:
        raise request.match_info.http_exception
    if (request.content_length or 0) > PUBLIC_BODY_BYTES_MAX:
        raise PayloadTooLargeError(f"this route takes {PUBLIC_BODY_BYTES_MAX} bytes at most")
    return request.clone(client_max_size=PUBLIC_BODY_BYTES_MAX) if request.body_exists else request


async def _standing_of(
    cluster: Cluster, identities: Identities, request: web.Request, identity: Identity
) -> Standing | None:
    """What must hold while the request is open; None: nothing that this host has to watch.

    The leader checks what a follower has admitted, whose copy of the state may be old.
    """
    standing = Standing.of(identity, identity.role)
    if standing.is_lasting:
        return None
    if is_from_host(request):
        if HERE in request.headers or not cluster.leads:
            return None
        if not await standing.is_confirmed(identities):
            raise AuthError(f"the access of {identity.name} has ended")
    return standing


def _peer_of(request: web.Request, path: Path) -> tuple[int, int] | None:
    """Process and user at the other end of the host's own socket; None: it came another way."""
    transport = request.transport
    peer = transport.get_extra_info("socket") if transport is not None else None
    if peer is None or peer.family != socket.AF_UNIX or peer.getsockname() != str(path):
        return None
    pid, uid, _ = _UCRED.unpack(peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    return pid, uid


async def _from_socket(request: web.Request, path: Path) -> Identity | None:
    """Who is at the other end of the host's own socket; None: the request came another way."""
    if (peer := _peer_of(request, path)) is None:
        return None
    if (told := request.headers.get(FORWARDED)) is not None and is_from_host(request):
        return msgspec.json.decode(told, type=Identity)
    _, uid = peer
    name = await asyncio.to_thread(name_of_uid, uid) if uid else "root"
    return Identity(name=name or f"uid {uid}", role="admin", via="socket")


async def _with_token(identities: Identities, request: web.Request, token: str) -> Identity:
    identity = await identities.with_token(token)
    if identity is None:
        asked = f"{request.method} {request.path}"
        is_flood = request.app[SIGN_INS].note(request.remote or "", "a token", asked)
        if is_flood and request.content.is_eof():  # The rest of a body would pile up meanwhile.
            await asyncio.sleep(scaled(PENALTY_S))
        raise AuthError(
            "the bearer token is wrong, has ended, or was revoked",
            hint="hostctl login signs in again; an admin can run hostctl user invite NAME",
        )
    identity, request[_WARNING] = await request.app[RENEWALS].note_use(identity)
    return identity


def warn(request: web.Request, text: str) -> None:
    """Add a sentence to the warning that the client prints."""
    printable = "".join(each if " " <= each <= "~" else "?" for each in text[:1_000])
    if printable not in request.get(_WARNING, ""):  # A rule and its handler may find the same.
        request[_WARNING] = "; ".join(filter(None, (request.get(_WARNING), printable)))


async def add_warning(request: web.Request, response: web.StreamResponse) -> None:
    """Send warnings, as of a token that expires soon, in a header that the client prints."""
    if warning := request.get(_WARNING):
        response.headers["Hostd-Warning"] = warning


async def _with_session(
    store: Store, clock: Clock, identities: Identities, request: web.Request
) -> Identity:
    identity = (
        await session_of(store, clock, identities, request) if COOKIE in request.cookies else None
    )
    if identity is None:
        raise AuthError(
            "the bearer token is missing",
            hint="hostctl login, or HOSTD_TOKEN from hostctl token create; browsers: hostctl open",
        )
    check_own_page(request)
    return identity


def is_on_own_socket(request: web.Request) -> bool:
    """Whether it came through the host's own socket, which no container has."""
    return _peer_of(request, auth_parts(request).config.socket) is not None


def is_from_host(request: web.Request) -> bool:
    """Whether another host sent it: those come through the relay, which runs in this process."""
    peer = _peer_of(request, auth_parts(request).config.socket)
    return peer is not None and peer[0] == os.getpid()


def caller_of(request: web.BaseRequest) -> ContainerId | None:
    """The container whose code asks; None: a person, or a program outside of containers."""
    caller = request.get(_CALLER)
    return None if caller is None else ContainerId(caller)


def workspace_of(request: web.Request) -> str:
    """Return the container of the workspace whose token asks, or nothing."""
    identity = request.get(_IDENTITY)
    return "" if identity is None else identity.workspace


def identity_of(request: web.Request) -> Identity:
    """Who asks. Only for routes that have neither ``without_token`` nor ``containers``."""
    return request[_IDENTITY]


def owner_of(request: web.Request) -> str:
    """The owner of the work that a request starts: who asks, or the owner of the asking container.

    Empty for a container without an owner: its work is everybody's. Only the leader knows the
    owners of containers.
    """
    if (caller := caller_of(request)) is not None:
        return auth_parts(request).dispatcher.owner_of(caller)
    return identity_of(request).name


async def request_id_of(request: web.Request) -> str:
    """The id that all attempts of a request share; empty when it has no ``Idempotency-Key``.

    The same key from somebody else, or with another path or body, gives another id.
    """
    if not (key := request.headers.get(IDEMPOTENCY_KEY)):
        return ""
    who = caller_of(request) or identity_of(request).name
    body = (await asyncio.to_thread(hashlib.sha256, await request.read())).hexdigest()
    parts = (who, request.method, request.path_qs, body, key)
    return auth_parts(request).sealer.sign("request", *parts)  # A body may hold a secret.


Who = Annotated[Identity, identity_of]
Owner = Annotated[str, owner_of]
RequestId = Annotated[str, request_id_of]
"""A handler's parameter of one of these types gets that function's result for its request."""


def standing_of(request: web.Request, role: Role) -> Standing:
    """With what a link or token that this request makes ends; a container's have no such end."""
    identity = request.get(_IDENTITY)
    return Standing() if identity is None else Standing.of(identity, role)


def is_from_browser(request: web.Request) -> bool:
    """Whether a browser's session has admitted the request."""
    identity = request.get(_IDENTITY)
    return identity is not None and identity.via == "browser"


def is_viewer(request: web.Request) -> bool:
    """Whether who asks may only look."""
    identity = request.get(_IDENTITY)
    return identity is not None and identity.role == "viewer"


def check_may(request: web.Request, needed: Role) -> None:
    """Refuse a part of what a route does to those whom the route itself admits.

    Raises:
        PermissionDeniedError: who asks is less than this; code in containers is what its app is.
    """
    identity = request.get(_IDENTITY)
    if identity is not None:
        _check(identity, needed)


def _check(identity: Identity, needed: Role) -> None:
    if not may(identity.role, needed):
        raise PermissionDeniedError(
            f"this needs the role {needed}, {identity.name} is {identity.role}",
            hint="an admin can change that: hostctl user change",
        )


def identity_header(request: web.BaseRequest) -> dict[str, str]:
    """Tells another host who asked this one."""
    identity = request.get(_IDENTITY)
    return {} if identity is None else {FORWARDED: msgspec.json.encode(identity).decode()}


OPEN_ACCESS = web.AppKey("open_access", OpenAccess)
RENEWALS = web.AppKey("renewals", Renewals)
SIGN_INS = web.AppKey("sign_ins", FailedSignIns)
