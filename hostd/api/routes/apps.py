"""Routes for apps."""

from __future__ import annotations

from dataclasses import replace

from aiohttp import web

from hostd.api.auth.border import own_app
from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.apps import _with_row, find_app, tag
from hostd.control.registration import define_functions
from hostd.control.webhook import check_keys
from hostd.errors import ConflictError
from hostd.ids import AppId, FunctionId, new_id
from hostd.model import AppInfo, AppTags, ClientAppRequest


async def create_app(request: web.Request) -> web.Response:
    """POST /api/v1/apps."""
    services = services_of(request)
    wanted = await body_of(request, ClientAppRequest)
    await services.store.apps.check_environment(wanted.environment)
    await check_keys(services, wanted)
    app_id = AppId(wanted.id or new_id("ap"))
    functions = await define_functions(services, app_id, wanted, is_deployed=False)
    if wanted.id:
        ids = wanted.function_ids
        functions = [
            replace(each, id=FunctionId(ids.get(each.spec.name, each.id))) for each in functions
        ]
        if await services.store.apps.get(app_id) is not None:
            raise ConflictError(f"app {app_id} is deployed")
        if services.scheduler.has_app(app_id):  # Its client lost another host, not this one.
            return reply(services.scheduler.app(app_id))
    # Its client attaches next.
    services.scheduler.add_app(
        wanted.name, functions, app_id, None, is_watched=True, is_resumed=bool(wanted.id)
    )
    services.scheduler.tag_app(app_id, wanted.tags)
    return reply(services.scheduler.app(app_id), status=201)


async def list_apps(request: web.Request) -> web.Response:
    """GET /api/v1/apps."""
    services = services_of(request)
    rows = {row.id: row for row in await services.store.apps.live()}
    return reply_list(
        [_with_row(info, rows.get(AppId(info.id))) for info in services.scheduler.apps()]
    )


async def show_app(request: web.Request) -> web.Response:
    """GET /api/v1/apps/{id}."""
    return reply(await find_app(services_of(request), request.match_info["id"]))


async def set_app_tags(request: web.Request) -> web.Response:
    """PUT /api/v1/apps/{id}/tags."""
    services = services_of(request)
    app = await find_app(services, request.match_info["id"])
    await tag(services, AppId(app.id), (await body_of(request, AppTags)).tags)
    return reply(await find_app(services, app.id))


ROUTES = (
    Route(
        "POST",
        V1 + "/apps",
        create_app,
        "Create an ephemeral app",
        request=ClientAppRequest,
        reply=AppInfo,
    ),
    Route("GET", V1 + "/apps", list_apps, "List apps", reply=AppInfo, many=True),
    Route("GET", V1 + "/apps/{id}", show_app, "Show an app", reply=AppInfo, containers=own_app),
    Route(
        "PUT",
        V1 + "/apps/{id}/tags",
        set_app_tags,
        "Replace the tags of an app",
        request=AppTags,
        reply=AppInfo,
    ),
)
