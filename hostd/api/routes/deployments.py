"""Routes for deployed and detached apps, their versions, and environments."""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import Owner, RequestId, caller_of, check_may, owner_of, warn
from hostd.api.auth.border import check_environment, unguarded
from hostd.api.auth.names import note_owner
from hostd.api.auth.ownership import check_access
from hostd.api.auth.unix_identity import author_of, check_new_code
from hostd.api.route import body_of, route, whole_number
from hostd.api.routes.events import note_change
from hostd.control.access import things
from hostd.control.apps.app_names import deployed_app, find_continued
from hostd.control.apps.apps import Apps
from hostd.control.apps.deployments import Deployments
from hostd.control.apps.pinned import EarlierVersions
from hostd.control.apps.team_versions import check_version
from hostd.control.work.guards import WorkGuards
from hostd.control.work.kinds.kind import Resource
from hostd.control.work.sandbox_makers import SandboxMakers
from hostd.ids import AppId
from hostd.model import (
    AppEnd,
    AppInfo,
    AppRequest,
    AppVersion,
    Deployment,
    DeployRequest,
    EnvironmentInfo,
    EnvironmentRequest,
    RollbackRequest,
)
from hostd.store import Store
from hostd.store.apps import ENVIRONMENT_DEFAULT


async def _note_public_endpoints(store: Store, request: web.Request, deployed: Deployment) -> None:
    """Record in the audit log which endpoints a new version opens to everybody, or closes."""

    async def public_in(version: int) -> set[str]:
        specs = (await store.apps.definition(deployed.app.id, version)).functions if version else []
        return {spec.name for spec in specs if spec.web and not spec.web.requires_proxy_auth}

    if deployed.is_changed:
        old, new = await public_in(deployed.version - 1), await public_in(deployed.version)
        note_change(request, "public endpoints", old, new)


@route(
    "POST /deployments",
    public=False,
    reads_volumes=True,
    status=201,
    rule=owner_rules.deployment,
    claims_name=True,
    event="deployed app {}",
)
async def deploy(
    store: Store,
    deployments: Deployments,
    request: web.Request,
    request_id: RequestId,
    wanted: DeployRequest,
) -> Deployment:
    """Publish an app, or a new version of it."""
    owner, shared_as = owner_of(request), ""
    keeps_owner = wanted.kind == "deployed" and store.policy.ownership
    if keeps_owner and (row := await find_continued(store, wanted.environment, wanted.name, owner)):
        check_new_code(request, row.owner, wanted.functions)
        await check_version(store, row, wanted.functions, owner)
        note_owner(request, "app", wanted.name, name=row.name, owner=row.owner)
        if row.state == "stopped":
            owner, shared_as = row.owner, row.id
    deployed = await deployments.deploy(request_id, wanted, owner, shared_as)
    await _note_public_endpoints(store, request, deployed)
    return deployed


@route(
    "GET /deployments/{environment}/{name}",
    public=True,
    query=(("version", "its number; none: the newest"),),
    containers=unguarded,
)
async def show_deployment(
    store: Store,
    deployments: Deployments,
    earlier_versions: EarlierVersions,
    request: web.Request,
    environment: str,
    name: str,
) -> Deployment:
    """Show the deployed app of a name; with a version that one, which runs beside the newest."""
    check_environment(request, environment)
    row = await deployed_app(store, environment, name, author_of(request))
    check_access(request, things.of_app(store, row), "see")
    if caller_of(request) is None:
        note_owner(request, "app", name, name=row.name, owner=row.owner)
    if text := request.query.get("version"):
        if (version := whole_number("version", text)) != row.version:
            check_may(request, "user")  # Asking for an earlier version makes it run.
        pinned = await earlier_versions.with_version(row, version)
        found = await deployments.deployment_of(pinned, is_changed=False)
        return replace(found, version=version)
    return await deployments.deployment_of(row, is_changed=False)


@route(
    "PUT /apps/{id}",
    public=False,
    grows=True,
    request=AppRequest,
    rule=owner_rules.changed_app,
    event="reloaded app {}",
)
async def replace_app(
    apps: Apps, deployments: Deployments, request: web.Request, ref: str
) -> AppInfo:
    """Let an app of a client go on with other functions."""
    app = await apps.find_app(ref)
    wanted = await body_of(request, AppRequest)
    check_new_code(request, app.owner, wanted.functions)
    await deployments.replace(AppId(app.id), wanted)
    return await apps.find_app(app.id)


@route("GET /apps/{id}/versions", public=False, rule=owner_rules.app_reader)
async def list_versions(deployments: Deployments, ref: str) -> list[AppVersion]:
    """List the versions of an app.

    The newest version comes first.
    """
    return await deployments.versions(ref)


@route(
    "POST /apps/{id}/rollback",
    public=False,
    grows=True,
    rule=owner_rules.rollback,
    event="rolled back app {}",
)
async def roll_back(
    store: Store,
    deployments: Deployments,
    request: web.Request,
    request_id: RequestId,
    owner: Owner,
    ref: str,
    wanted: RollbackRequest,
) -> Deployment:
    """Run an earlier version of an app again.

    The old definition becomes the newest version.
    """
    deployed = await deployments.roll_back(request_id, ref, wanted, owner)
    await _note_public_endpoints(store, request, deployed)
    return deployed


@route(
    "POST /apps/{id}/stop",
    public=False,
    request=AppEnd,
    rule=owner_rules.app_changer,
    event="stopped app {}",
)
async def stop_app(
    apps: Apps,
    deployments: Deployments,
    sandbox_makers: SandboxMakers,
    request: web.Request,
    ref: str,
) -> AppInfo:
    """Stop an app with its containers and sandboxes.

    A client gives a reason when its own run is over. The sandboxes of that app then keep running.
    """
    app = await apps.find_app(ref)
    end = await body_of(request, AppEnd) if await request.read() else AppEnd()
    await deployments.stop(AppId(app.id), end.reason)
    is_end_of_run = app.kind != "deployed" and end != AppEnd()
    if not is_end_of_run and (left := await sandbox_makers.end_of_app(app, owner_of(request))):
        warn(
            request,
            f"other people's sandboxes in app {app.name} keep running ({left});"
            f" hostctl sandbox list --app {app.name} shows them",
        )
    return await apps.find_app(app.id)


@route("GET /environments", public=False)
async def list_environments(store: Store) -> list[EnvironmentInfo]:
    """List environments."""
    found = await store.apps.environments()
    return [EnvironmentInfo(id=name, created_at_us=at_us, apps=apps) for name, at_us, apps in found]


@route("POST /environments", public=False, status=201, event="created environment {}")
async def create_environment(
    deployments: Deployments, request_id: RequestId, wanted: EnvironmentRequest
) -> EnvironmentInfo:
    """Create an environment."""
    return await deployments.create_environment(request_id, wanted.name)


@route("DELETE /environments/{name}", public=False, event="deleted environment {}")
async def delete_environment(
    deployments: Deployments, guards: WorkGuards, request_id: RequestId, name: str
) -> web.Response:
    """Delete an environment without apps."""
    if name != ENVIRONMENT_DEFAULT:  # That one is refused for a better reason.
        await guards.check_deletion(Resource("environment", name, name))
    await deployments.delete_environment(request_id, name)
    return web.Response(status=204)
