"""Routes for deployed and detached apps, their versions, and environments."""

from __future__ import annotations

from aiohttp import web

from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.apps import find_app, tag
from hostd.control.deployments import (
    _row_of,
    deployment_of,
    publish,
    replace,
    stop,
)
from hostd.errors import ConflictError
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
from hostd.store.apps import (
    CreateEnvironment,
    DeleteEnvironment,
)


async def deploy(request: web.Request) -> web.Response:
    """POST /api/v1/deployments."""
    services = services_of(request)
    wanted = await body_of(request, DeployRequest)
    published = await publish(services, wanted)
    await tag(services, published.app_id, wanted.tags)
    row = await services.store.apps.get(published.app_id)
    assert row is not None
    return reply(await deployment_of(services, row, is_changed=published.is_changed), status=201)


async def replace_app(request: web.Request) -> web.Response:
    """PUT /api/v1/apps/{id}."""
    services = services_of(request)
    app = await find_app(services, request.match_info["id"])
    await replace(services, AppId(app.id), await body_of(request, AppRequest))
    return reply(await find_app(services, app.id))


async def list_versions(request: web.Request) -> web.Response:
    """GET /api/v1/apps/{id}/versions: newest first."""
    services = services_of(request)
    app = await find_app(services, request.match_info["id"])
    row = await _row_of(services, app)
    return reply_list(
        [
            AppVersion(
                id=str(each.version),
                version=each.version,
                at_us=each.at_us,
                tag=each.tag,
                commit_info=each.commit_info,
                strategy=each.strategy,
                is_current=each.version == row.version,
            )
            for each in await services.store.apps.versions(app.id)
        ]
    )


async def roll_back(request: web.Request) -> web.Response:
    """POST /api/v1/apps/{id}/rollback: the old definition becomes the newest version."""
    services = services_of(request)
    wanted = await body_of(request, RollbackRequest)
    row = await _row_of(services, await find_app(services, request.match_info["id"]))
    versions = [each.version for each in await services.store.apps.versions(row.id)]
    older = [version for version in versions if version < row.version]
    if wanted.version is None and not older:
        raise ConflictError(f"app {row.name} has no version before {row.version}")
    version = wanted.version if wanted.version is not None else max(older)
    definition = await services.store.apps.definition(row.id, version)
    published = await publish(
        services,
        DeployRequest(
            name=row.name,
            environment=row.environment,
            functions=definition.specs(),
            tag=f"as version {version}",
            strategy=wanted.strategy,
        ),
    )
    newest = await services.store.apps.get(row.id)
    assert newest is not None
    return reply(await deployment_of(services, newest, is_changed=published.is_changed))


async def stop_app(request: web.Request) -> web.Response:
    """POST /api/v1/apps/{id}/stop."""
    services = services_of(request)
    app = await find_app(services, request.match_info["id"])
    end = await body_of(request, AppEnd) if await request.read() else AppEnd()
    await stop(services, AppId(app.id), end.reason)
    return reply(await find_app(services, app.id))


async def list_environments(request: web.Request) -> web.Response:
    """GET /api/v1/environments."""
    found = await services_of(request).store.apps.environments()
    return reply_list(
        [EnvironmentInfo(id=name, created_at_us=at_us, apps=apps) for name, at_us, apps in found]
    )


async def create_environment(request: web.Request) -> web.Response:
    """POST /api/v1/environments."""
    services = services_of(request)
    wanted = await body_of(request, EnvironmentRequest)
    at_us = services.clock.wall_us()
    await services.store.propose(CreateEnvironment(at_us=at_us, name=wanted.name))
    return reply(EnvironmentInfo(id=wanted.name, created_at_us=at_us, apps=0), status=201)


async def delete_environment(request: web.Request) -> web.Response:
    """DELETE /api/v1/environments/{name}."""
    services = services_of(request)
    name = request.match_info["name"]
    await services.store.propose(DeleteEnvironment(at_us=services.clock.wall_us(), name=name))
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
