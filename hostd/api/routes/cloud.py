"""Routes for cloud pools. Everybody may see them; only admins change them or spend through them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from aiohttp import web

from hostd.api.auth.admission import owner_of
from hostd.api.problems import problem_of
from hostd.api.route import (
    LINES,
    line_of,
    reply,
    route,
    start_lines,
)
from hostd.api.services import services_of
from hostd.cloud.providers.policy import policy
from hostd.control.cloud import cloud, cloud_setup, cloud_trials
from hostd.control.services import Services
from hostd.errors import InvalidError, NotFoundError, to_problem
from hostd.model.cloud import Costs, LaunchInfo, PoolInfo
from hostd.model.cloud_setup import CheckRequest, CloudEvent, PoolChange, PoolRequest, PoolSetup


def _flag(request: web.Request, name: str, *, default: bool) -> bool:
    text = request.query.get(name, str(default)).lower()
    if text not in ("true", "false", "1", "0"):
        raise InvalidError(f"{name} is {text[:80]!r}, expected true or false")
    return text in ("true", "1")


@route(
    "GET /cloud/pools",
    query=(("cloud", "only of this provider or name"), ("region", "only in it; repeatable")),
)
async def list_pools(services: Services, request: web.Request) -> list[PoolInfo]:
    """List cloud pools."""
    wish = request.query.get("cloud", "auto"), request.query.getall("region", [])
    return await cloud.list_pools(services, *wish)


@route("POST /cloud/pools", role="admin", event="added cloud pool {}")
async def add_pool(services: Services, wanted: PoolRequest) -> PoolSetup:
    """Check and add a cloud pool."""
    return await cloud_setup.add(services, wanted)


@route("GET /cloud/pools/{name}")
async def show_pool(services: Services, name: str) -> PoolInfo:
    """Show a pool and its instances."""
    return await cloud.show_pool(services, name)


@route("PATCH /cloud/pools/{name}", role="admin", event="changed cloud pool {}")
async def change_pool(services: Services, name: str, wanted: PoolChange) -> PoolSetup:
    """Change, pause or resume a cloud pool."""
    return await cloud_setup.change(services, name, wanted)


@route(
    "DELETE /cloud/pools/{name}",
    query=(("force", "true: also while work runs there"),),
    role="admin",
    event="removed cloud pool {}",
)
async def remove_pool(services: Services, request: web.Request, name: str) -> PoolInfo:
    """Remove a cloud pool and terminate its instances."""
    force = _flag(request, "force", default=False)
    return await cloud.remove_pool(services, name, force=force)


@route("GET /cloud/launches/{id}")
async def show_launch(services: Services, ref: str) -> LaunchInfo:
    """Show a launch."""
    return await cloud.show_launch(services, ref)


async def _tell_of(
    request: web.Request, work: Callable[[cloud_trials.Tell], Awaitable[None]]
) -> web.StreamResponse:
    """Send the events of work on a pool as they come. A client that leaves cancels it."""
    await cloud.show_pool(services_of(request), request.match_info["name"])
    events: asyncio.Queue[CloudEvent] = asyncio.Queue()

    async def run() -> None:
        try:
            await work(events.put_nowait)
        except Exception as raised:  # noqa: BLE001 - the answer has begun, so it is told there
            error = problem_of(raised)
            events.put_nowait(CloudEvent(type="failed", text=error.text, problem=to_problem(error)))
        else:
            events.put_nowait(CloudEvent(type="done"))

    response = await start_lines(request)
    async with asyncio.TaskGroup() as tasks:
        working = tasks.create_task(run())
        while True:
            event = await events.get()
            try:
                await response.write(line_of(event))
            except ConnectionError:
                working.cancel()
                return response
            if event.type in ("done", "failed"):
                return response


@route(
    "POST /cloud/pools/{name}/check",
    reply=CloudEvent,
    media=LINES,
    role="admin",
    event="checked cloud pool {}",
)
async def check_pool(
    services: Services, request: web.Request, name: str, wanted: CheckRequest
) -> web.StreamResponse:
    """Check a cloud pool, if asked with an instance."""
    user = owner_of(request)
    launch = (wanted).launch
    return await _tell_of(
        request, lambda tell: cloud_trials.check(services, name, user, tell, launch=launch)
    )


@route(
    "POST /cloud/pools/{name}/bake",
    reply=CloudEvent,
    media=LINES,
    role="admin",
    event="asked to bake the images of cloud pool {}",
)
async def bake_pool(services: Services, request: web.Request, name: str) -> web.StreamResponse:
    """Bake a cloud pool's images."""
    user = owner_of(request)
    return await _tell_of(request, lambda tell: cloud_trials.bake(services, name, user, tell))


@route("GET /cloud/costs", query=(("user", "only this one beside the pools"),))
async def show_costs(services: Services, request: web.Request) -> Costs:
    """What pools and users have spent, against their budgets."""
    return await cloud.costs(services, request.query.get("user"))


@route(
    "GET /cloud/policy/{provider}",
    query=(("setup", "false: without those for the firewall and for baking"),),
)
async def show_cloud_policy(request: web.Request, ref: str) -> web.Response:
    """The least rights that hostd needs in `aws` or `gcp`."""
    with_setup = _flag(request, "setup", default=True)
    match ref:
        case "aws" | "gcp" as provider:
            return reply(policy(provider, with_setup=with_setup))
        case other:
            raise NotFoundError(f"there is no provider {other[:80]}", hint="there are aws and gcp")
