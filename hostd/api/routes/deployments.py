"""Routes for deployed and detached apps, their versions, and environments."""

from __future__ import annotations

from contextlib import suppress

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.admission import check_may, owner_of, request_id_of
from hostd.api.auth.border import check_environment, unguarded
from hostd.api.auth.unix_identity import check_new_code
from hostd.api.route import V1, Route, body_of, reply, reply_list, whole_number
from hostd.api.services import services_of
from hostd.control.apps import deployments
from hostd.control.apps.apps import find_app
from hostd.control.apps.pinned import with_version
from hostd.control.work import jobs, jobs_as_calls
from hostd.errors import NotFoundError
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


async def deploy(request: web.Request) -> web.Response:
    """POST /api/v1/deployments."""
    services, request_id = services_of(request), await request_id_of(request)
    wanted, owner = await body_of(request, DeployRequest), owner_of(request)
    if wanted.kind == "deployed" and services.store.policy.ownership:  # The app keeps its owner.
        with suppress(NotFoundError):
            row = await services.store.apps.deployed(wanted.environment, wanted.name)
            check_new_code(request, row.owner, wanted.functions)
    return reply(await deployments.deploy(services, request_id, wanted, owner), status=201)


async def show_deployment(request: web.Request) -> web.Response:
    """GET /api/v1/deployments/{environment}/{name}."""
    services, environment = services_of(request), request.match_info["environment"]
    check_environment(request, environment)
    row = await services.store.apps.deployed(environment, request.match_info["name"])
    if text := request.query.get("version"):
        if (version := whole_number("version", text)) != row.version:
            check_may(request, "user")  # Asking for an earlier version makes it run.
        pinned = await with_version(services, row, version)
        found = await deployments.deployment_of(services, pinned, is_changed=False)
        return reply(replace(found, version=version))
    return reply(await deployments.deployment_of(services, row, is_changed=False))


async def replace_app(request: web.Request) -> web.Response:
    """PUT /api/v1/apps/{id}."""
    services = services_of(request)
    app = await find_app(services, request.match_info["id"])
    wanted = await body_of(request, AppRequest)
    check_new_code(request, app.owner, wanted.functions)
    await deployments.replace(services, AppId(app.id), wanted)
    return reply(await find_app(services, app.id))


async def list_versions(request: web.Request) -> web.Response:
    """GET /api/v1/apps/{id}/versions: newest first."""
    return reply_list(await deployments.versions(services_of(request), request.match_info["id"]))


async def roll_back(request: web.Request) -> web.Response:
    """POST /api/v1/apps/{id}/rollback: the old definition becomes the newest version."""
    services, request_id = services_of(request), await request_id_of(request)
    ref, wanted = request.match_info["id"], await body_of(request, RollbackRequest)
    return reply(await deployments.roll_back(services, request_id, ref, wanted, owner_of(request)))


async def stop_app(request: web.Request) -> web.Response:
    """POST /api/v1/apps/{id}/stop."""
    services = services_of(request)
    app = await find_app(services, request.match_info["id"])
    end = await body_of(request, AppEnd) if await request.read() else AppEnd()
    if (job := await jobs_as_calls.find(services, app.id)) is not None:
        await jobs.cancel(services, job, owner_of(request))
    else:
        await deployments.stop(services, AppId(app.id), end.reason)
    return reply(await find_app(services, app.id))


async def list_environments(request: web.Request) -> web.Response:
    """GET /api/v1/environments."""
    found = await services_of(request).store.apps.environments()
    return reply_list(
        [EnvironmentInfo(id=name, created_at_us=at_us, apps=apps) for name, at_us, apps in found]
    )


async def create_environment(request: web.Request) -> web.Response:
    """POST /api/v1/environments."""
    services, request_id = services_of(request), await request_id_of(request)
    wanted = await body_of(request, EnvironmentRequest)
    return reply(
        await deployments.create_environment(services, request_id, wanted.name), status=201
    )


async def delete_environment(request: web.Request) -> web.Response:
    """DELETE /api/v1/environments/{name}."""
    services, request_id = services_of(request), await request_id_of(request)
    await deployments.delete_environment(services, request_id, request.match_info["name"])
    return web.Response(status=204)


ROUTES = (
    Route(
        "POST",
        V1 + "/deployments",
        deploy,
        "Publish an app, or a new version of it",
        request=DeployRequest,
        reply=Deployment,
    ),
    Route(
        "GET",
        V1 + "/deployments/{environment}/{name}",
        show_deployment,
        "Show the deployed app of a name; with a version that one, which runs beside the newest",
        reply=Deployment,
        query=(("version", "its number; none: the newest"),),
        containers=unguarded,
    ),
    Route(
        "PUT",
        V1 + "/apps/{id}",
        replace_app,
        "Let an app of a client go on with other functions",
        request=AppRequest,
        reply=AppInfo,
    ),
    Route(
        "GET",
        V1 + "/apps/{id}/versions",
        list_versions,
        "List the versions of an app",
        reply=AppVersion,
        many=True,
    ),
    Route(
        "POST",
        V1 + "/apps/{id}/rollback",
        roll_back,
        "Run an earlier version of an app again",
        request=RollbackRequest,
        reply=Deployment,
    ),
    Route(
        "POST",
        V1 + "/apps/{id}/stop",
        stop_app,
        "Stop an app and its containers",
        request=AppEnd,
        reply=AppInfo,
    ),
    Route(
        "GET",
        V1 + "/environments",
        list_environments,
        "List environments",
        reply=EnvironmentInfo,
        many=True,
    ),
    Route(
        "POST",
        V1 + "/environments",
        create_environment,
        "Create an environment",
        request=EnvironmentRequest,
        reply=EnvironmentInfo,
    ),
    Route(
        "DELETE",
        V1 + "/environments/{name}",
        delete_environment,
        "Delete an environment without apps",
    ),
)
