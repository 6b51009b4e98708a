"""How a handler finds the daemon's parts."""

from __future__ import annotations

from aiohttp import web

from hostd.control.services import Services

SERVICES: web.AppKey[Services] = web.AppKey("services", Services)


def services_of(request: web.Request) -> Services:
    """The services that serve this request."""
    return request.app[SERVICES]
