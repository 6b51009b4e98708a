"""The tokens of requests to web endpoints and models, and the routes for proxy auth tokens."""

from __future__ import annotations

import asyncio
import hmac
import re
from dataclasses import dataclass, field

import msgspec
from aiohttp import web
from multidict import CIMultiDict

from hostd.agent.functions.credentials import ContainerCredentials
from hostd.api.auth.admission import RequestId, Who
from hostd.api.auth.endpoint_passes import without_codes
from hostd.api.route import route
from hostd.clock import scaled
from hostd.control.access.identities import WORKSPACE_PREFIX, Identities
from hostd.control.access.users import TOKEN_PREFIX, Users
from hostd.errors import AuthError, NotFoundError
from hostd.model import Identity, ProxyTokenInfo, ProxyTokenRequest, may
from hostd.peer.pace import PENALTY_S, FailedSignIns
from hostd.store import Store

TOKEN_HEADERS = ("Hostd-Token", "Modal-Key", "Modal-Secret")
PROXY_TOKEN = re.compile(r"(wk-[0-9a-z]+)\.(ws-[\w-]+)")
"""Key and secret as one text, for clients that can only send a bearer token."""


@dataclass(frozen=True, slots=True)
class Shown:
    """A token that a request to the models of this environment has."""

    token: str = field(repr=False)
    environment: str

    async def holds(self, identities: Identities) -> bool:
        """Whether it is a proxy auth token of the environment, or an API token that runs code."""
        if pair := PROXY_TOKEN.fullmatch(self.token):
            return await identities.store.proxy_tokens.opens(
                self.environment, key=pair[1], secret=pair[2], now_us=identities.clock.wall_us()
            )
        found = await identities.with_token(self.token)
        return found is not None and may(found.role, "user")


async def identity_behind(identities: Identities, token: str, environment: str) -> Identity | None:
    """Return whose a token of the API is, or who has made a proxy auth token of an environment."""
    if (pair := PROXY_TOKEN.fullmatch(token)) is None:
        return await identities.with_token(token)
    if not await Shown(token, environment).holds(identities):
        return None
    store = identities.store
    try:
        made = await store.proxy_tokens.find(pair[1])
        role = (await store.users.find(made.user)).role if made.user else "admin"
    except NotFoundError:  # It was revoked a moment ago.
        return None
    # As with the tokens of the API, one that comes from a workspace has only a user's role.
    return Identity(name=made.user or "root", role="user" if made.workspace else role, via="token")


class Offer(msgspec.Struct, frozen=True):
    """The tokens of a request, and what is noted of it if they are wrong."""

    tokens: list[str]
    address: str = ""
    what: str = ""
    is_whole: bool = False
    """All of the request has arrived."""

    @classmethod
    def of(cls, request: web.BaseRequest, api_key: str = "") -> Offer:
        """``api_key`` is a further token to try, such as Anthropic's clients send."""
        own, key, secret = (request.headers.get(name, "") for name in TOKEN_HEADERS)
        pair = f"{key}.{secret}" if secret.startswith("ws-") else secret
        bearer = _bearer(request.headers.get("Authorization", ""))
        if not (tokens := [each for each in (pair, own, api_key, bearer) if each]):
            return cls(tokens)
        # Without an address, another host has passed it on and added that of its client.
        address = request.remote or request.headers.get("X-Forwarded-For", "").rpartition(" ")[2]
        what = f"{request.method} {without_codes(request.path)}"
        return cls(tokens, address, what, request.content.is_eof())

    async def note_as_wrong(self, sign_ins: FailedSignIns) -> None:
        """Record that no token was valid, and slow down a client that tries many."""
        if self.tokens and sign_ins.note(self.address, "a proxy auth token", self.what):
            await asyncio.sleep(scaled(PENALTY_S) if self.is_whole else 0)


async def check_proxy_auth(
    identities: Identities, offer: Offer, environment: str, sign_ins: FailedSignIns
) -> Shown:
    """The token that admits a request to the models of an environment.

    Raises:
        AuthError: the request has none.
    """
    for token in offer.tokens:
        shown = Shown(token, environment)
        if token.isascii() and await shown.holds(identities):
            return shown
    await offer.note_as_wrong(sign_ins)
    raise AuthError("the request has no valid key")


def _bearer(authorization: str) -> str:
    scheme, _, token = authorization.partition(" ")
    return token.strip() if scheme.lower() == "bearer" else ""


def drop_tokens(
    identities: Identities, credentials: ContainerCredentials, headers: CIMultiDict[str]
) -> None:
    """Remove the cluster's credentials, needed or not; an app's own Authorization stays."""
    for name in TOKEN_HEADERS:
        headers.popall(name, None)
    for value in headers.popall("Authorization", ()):
        if not _is_ours(identities, credentials, _bearer(value)):
            headers.add("Authorization", value)


def _is_ours(identities: Identities, credentials: ContainerCredentials, token: str) -> bool:
    # By form where there is one: a token that opens nothing here may do so elsewhere, or later.
    return token.isascii() and (
        token.startswith((TOKEN_PREFIX, f"{WORKSPACE_PREFIX}ct-"))
        or PROXY_TOKEN.fullmatch(token) is not None
        or hmac.compare_digest(token.encode(), identities.host_token.encode())
        or credentials.container_of(token) is not None
    )


@route("GET /proxy-tokens", public=False)
async def list_proxy_tokens(store: Store) -> list[ProxyTokenInfo]:
    """List proxy auth tokens."""
    return await store.proxy_tokens.all()


@route("POST /proxy-tokens", public=False, status=201, event="made a proxy auth token")
async def create_proxy_token(users: Users, who: Who, wanted: ProxyTokenRequest) -> ProxyTokenInfo:
    """Make a proxy auth token."""
    return await users.create_proxy_token(who, wanted)


@route("DELETE /proxy-tokens/{id}", public=False, event="revoked proxy auth token {}")
async def revoke_proxy_token(
    users: Users, request_id: RequestId, who: Who, key: str
) -> ProxyTokenInfo:
    """Revoke a proxy auth token.

    Only its maker and admins may.
    """
    return await users.revoke_proxy_token(request_id, who, key)
