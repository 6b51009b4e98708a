"""Routes for apps."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import owner_of
from hostd.api.auth.border import own_app
from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.apps import apps, problems
from hostd.control.apps.apps import find_app, tag
from hostd.ids import AppId
from hostd.model import AppInfo, AppTags, ClientAppRequest
from hostd.model.problems import AppProblem


async def create_app(request: web.Request) -> web.Response:
    """POST /api/v1/apps."""
    wanted = await body_of(request, ClientAppRequest)
    info, is_new = await apps.create(services_of(request), wanted, owner_of(request))
    return reply(info, status=201 if is_new else 200)


async def list_apps(request: web.Request) -> web.Response:
    """GET /api/v1/apps."""
    with_jobs = request.query.get("jobs") != "0"
    return reply_list(await apps.list_all(services_of(request), with_jobs=with_jobs))


async def show_app(request: web.Request) -> web.Response:
    """GET /api/v1/apps/{id}."""
    return reply(await find_app(services_of(request), request.match_info["id"]))


async def list_problems(request: web.Request) -> web.Response:
    """GET /api/v1/problems."""
    return reply_list(await problems.list_problems(services_of(request)))


async def set_app_tags(request: web.Request) -> web.Response:
    """PUT /api/v1/apps/{id}/tags."""
    services = services_of(request)
    app = await find_app(services, request.match_info["id"])
    await tag(services, AppId(app.id), (await body_of(request, AppTags)).tags)
    return reply(await find_app(services, app.id))


ROUTES = (
    Route(
        "GET",
        V1 + "/problems",
        list_problems,
        "List functions whose containers crash in a loop, and schedules that fail",
        reply=AppProblem,
        many=True,
    ),
    Route(
        "POST",
        V1 + "/apps",
        create_app,
        "Create an ephemeral app",
        request=ClientAppRequest,
        reply=AppInfo,
    ),
    Route(
        "GET",
        V1 + "/apps",
        list_apps,
        "List apps",
        reply=AppInfo,
        many=True,
        query=(("jobs", "0: without the latest jobs, which are listed as detached apps"),),
    ),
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
