"""Routes by which others check the identity tokens of this cluster (``store/identity.py``)."""

from __future__ import annotations

from aiohttp import web

from hostd.api.route import reply, route
from hostd.store.identity import Issuer


@route(
    "GET /.well-known/openid-configuration", public=True, prefix="", without_token=True, here=True
)
async def show_issuer(issuer: Issuer) -> web.Response:
    """Describe the issuer of identity tokens."""
    return reply(issuer.configuration())


@route("GET /.well-known/jwks.json", public=True, prefix="", without_token=True, here=True)
async def show_issuer_keys(issuer: Issuer) -> web.Response:
    """The key of identity tokens."""
    return reply(issuer.keys())
