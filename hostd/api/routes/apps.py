"""Routes for apps."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import Owner, caller_of
from hostd.api.auth.border import own_app
from hostd.api.auth.ownership import may_access
from hostd.api.auth.redaction import app_for
from hostd.api.route import body_of, reply, route
from hostd.api.routes.events import note_change
from hostd.api.shared_views import shared_view
from hostd.control.access import things
from hostd.control.apps.apps import Apps
from hostd.control.apps.problems import AppProblems
from hostd.control.jobs.job_containers import app_of, job_of_app
from hostd.errors import NotFoundError
from hostd.ids import AppId
from hostd.model import AppInfo, AppTags, ClientAppRequest
from hostd.model.problems import AppProblem
from hostd.store import Store


@route(
    "POST /apps",
    public=False,
    reads_volumes=True,
    reply=AppInfo,
    rule=owner_rules.new_app,
    event="ran app {}",
)
async def create_app(apps: Apps, owner: Owner, wanted: ClientAppRequest) -> web.Response:
    """Create an ephemeral app."""
    info, is_new = await apps.create(wanted, owner)
    return reply(info, status=201 if is_new else 200)


@route("GET /apps", public=False)
async def list_apps(apps: Apps, request: web.Request) -> list[AppInfo]:
    """List apps."""
    return [app_for(request, each) for each in await apps.list_all()]


@route("GET /apps/{id}", public=False, containers=own_app)
async def show_app(store: Store, apps: Apps, request: web.Request, ref: str) -> AppInfo:
    """Show an app."""
    try:
        return app_for(request, await apps.find_app(ref, caller_of(request)))
    except NotFoundError:
        if (job := await job_of_app(store, ref)) is None:
            raise
        return app_for(request, app_of(job))


@route("GET /problems", public=False)
async def list_problems(app_problems: AppProblems, request: web.Request) -> list[AppProblem]:
    """List functions whose containers crash in a loop, and schedules that fail."""
    found = await shared_view(request, app_problems.list_problems)
    return [each for each in found if may_access(request, things.of_problem(each), "see")]


@route(
    "PUT /apps/{id}/tags",
    public=False,
    request=AppTags,
    rule=owner_rules.app_changer,
    event="tagged app {}",
)
async def set_app_tags(apps: Apps, request: web.Request, ref: str) -> AppInfo:
    """Replace the tags of an app."""
    app = await apps.find_app(ref)
    await apps.tag(AppId(app.id), (await body_of(request, AppTags)).tags)
    tagged = await apps.find_app(app.id)
    note_change(request, "tags", app.tags, tagged.tags, is_private=True)
    return tagged
