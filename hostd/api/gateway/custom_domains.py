"""Requests by custom domain: the name that is asked for, and the CA's challenges (ACME)."""

from __future__ import annotations

import re

from aiohttp import web

from hostd.api.routes.endpoints import url_at_domain
from hostd.config import Config
from hostd.control.apps.custom_domains import DOMAIN
from hostd.peer.certificates import DomainCertificates

CHALLENGE = re.compile(r"/\.well-known/acme-challenge/([A-Za-z0-9_-]{1,256})")


def host_name_of(request: web.BaseRequest) -> str:
    """The name that a client asks for, without its port."""
    return request.headers.get("Host", "").lower().partition(":")[0].removesuffix(".")


async def serve_challenges(
    config: Config, certificates: DomainCertificates, request: web.BaseRequest
) -> web.Response:
    """Answer on ``web.acme_listen``: the CA gets its proof, all others are sent to the web port."""
    name = host_name_of(request)
    if not (DOMAIN.fullmatch(name) and config.web.allows(name)):
        return web.Response(status=404)
    if challenge := CHALLENGE.fullmatch(request.path):
        proof = await certificates.key_authorization(challenge[1])
        return web.Response(status=200 if proof else 404, text=proof)
    location = url_at_domain(config.web, name) + request.raw_path.removeprefix("/")
    return web.Response(status=308, headers={"Location": location})
