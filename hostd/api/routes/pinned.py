"""The route that finds a deployed app by its name."""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.border import check_environment, unguarded
from hostd.api.route import V1, Route, reply
from hostd.api.services import services_of
from hostd.control.deployments import deployment_of
from hostd.control.pinned import with_version
from hostd.errors import InvalidError
from hostd.model import Deployment


async def show_deployment(request: web.Request) -> web.Response:
    """GET /api/v1/deployments/{environment}/{name}."""
    services, environment = services_of(request), request.match_info["environment"]
    check_environment(request, environment)
    row = await services.store.apps.deployed(environment, request.match_info["name"])
    if text := request.query.get("version"):
        if not (text.isascii() and text.isdigit()):
            raise InvalidError(f"version is {text[:40]!r}, expected a whole number")
        pinned = await with_version(services, row, int(text))
        found = await deployment_of(services, pinned, is_changed=False)
        return reply(replace(found, version=int(text)))
    return reply(await deployment_of(services, row, is_changed=False))


ROUTES = (
    Route(
        "GET",
        V1 + "/deployments/{environment}/{name}",
        show_deployment,
        "Show the deployed app of a name; with a version that one, which runs beside the newest",
        reply=Deployment,
        query=(("version", "its number; none: the newest"),),
        containers=unguarded,
    ),
)
