"""Who may use endpoints with ``requires_proxy_auth``, and the routes for their tokens."""

from __future__ import annotations

import hmac
import re

from aiohttp import web
from multidict import CIMultiDict

from hostd.api.auth.admission import identity_of, identity_with, request_id_of
from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control import users
from hostd.control.services import Services
from hostd.control.users import TOKEN_PREFIX
from hostd.errors import AuthError
from hostd.model import ProxyTokenInfo, ProxyTokenRequest, may

TOKEN_HEADERS = ("Hostd-Token", "Modal-Key", "Modal-Secret")
PROXY_TOKEN = re.compile(r"(wk-[0-9a-z]+)\.(ws-[\w-]+)")
"""Key and secret as one text, for clients that can only send a bearer token."""


async def check_proxy_auth(services: Services, request: web.BaseRequest, environment: str) -> None:
    """Admit a proxy auth token of the environment, or an API token that may run code.

    Raises:
        AuthError: the request has neither.
    """
    own, key, secret = (request.headers.get(name, "") for name in TOKEN_HEADERS)
    pair = f"{key}.{secret}" if secret.startswith("ws-") else secret
    for token in (pair, own, _bearer(request.headers.get("Authorization", ""))):
        if token and token.isascii() and await _opens(services, token, environment):
            return
    raise AuthError("this endpoint needs a proxy auth token in Modal-Key and Modal-Secret")


async def _opens(services: Services, token: str, environment: str) -> bool:
    if pair := PROXY_TOKEN.fullmatch(token):
        return await services.store.proxy_tokens.opens(environment, key=pair[1], secret=pair[2])
    found = await identity_with(services, token)
    return found is not None and may(found[0].role, "user")


def _bearer(authorization: str) -> str:
    scheme, _, token = authorization.partition(" ")
    return token.strip() if scheme.lower() == "bearer" else ""


def drop_tokens(services: Services, headers: CIMultiDict[str]) -> None:
    """Remove the cluster's credentials, needed or not; an app's own Authorization stays."""
    for name in TOKEN_HEADERS:
        headers.popall(name, None)
    for value in headers.popall("Authorization", ()):
        if not _is_ours(services, _bearer(value)):
            headers.add("Authorization", value)


def _is_ours(services: Services, token: str) -> bool:
    # By form where there is one: a token that opens nothing here may do so elsewhere, or later.
    return token.isascii() and (
        token.startswith(TOKEN_PREFIX)
        or PROXY_TOKEN.fullmatch(token) is not None
        or hmac.compare_digest(token.encode(), services.token.encode())
        or services.credentials.container_of(token) is not None
    )


async def list_proxy_tokens(request: web.Request) -> web.Response:
    """GET /api/v1/proxy-tokens."""
    return reply_list(await services_of(request).store.proxy_tokens.all())


async def create_proxy_token(request: web.Request) -> web.Response:
    """POST /api/v1/proxy-tokens."""
    wanted = await body_of(request, ProxyTokenRequest)
    token = await users.create_proxy_token(services_of(request), identity_of(request), wanted)
    return reply(token, status=201)


async def revoke_proxy_token(request: web.Request) -> web.Response:
    """DELETE /api/v1/proxy-tokens/{id}: by whoever made it, or an admin."""
    services, request_id = services_of(request), await request_id_of(request)
    who, key = identity_of(request), request.match_info["id"]
    return reply(await users.revoke_proxy_token(services, request_id, who, key))


ALL = V1 + "/proxy-tokens"
ROUTES = (
    Route("GET", ALL, list_proxy_tokens, "List proxy auth tokens", reply=ProxyTokenInfo, many=True),
    Route(
        "POST",
        ALL,
        create_proxy_token,
        "Make a proxy auth token",
        request=ProxyTokenRequest,
        reply=ProxyTokenInfo,
    ),
    Route(
        "DELETE",
        ALL + "/{id}",
        revoke_proxy_token,
        "Revoke a proxy auth token",
        reply=ProxyTokenInfo,
    ),
)
