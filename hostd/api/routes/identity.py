"""Routes by which others check the identity tokens of this cluster (``store/identity.py``)."""

from __future__ import annotations

from aiohttp import web

from hostd.api.route import Route, reply
from hostd.api.services import services_of
from hostd.store.identity import KEYS_PATH


async def show_issuer(request: web.Request) -> web.Response:
    """GET /.well-known/openid-configuration."""
    return reply(services_of(request).issuer.configuration())


async def show_issuer_keys(request: web.Request) -> web.Response:
    """GET /.well-known/jwks.json."""
    return reply(services_of(request).issuer.keys())


ROUTES = (
    Route(
        "GET",
        "/.well-known/openid-configuration",
        show_issuer,
        "Describe the issuer of identity tokens",
        public=True,
        here=True,
    ),
    Route("GET", KEYS_PATH, show_issuer_keys, "The key of identity tokens", public=True, here=True),
)
