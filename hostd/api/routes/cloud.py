"""Routes for cloud pools. Everybody may see them; only admins change them or spend through them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from aiohttp import web

from hostd.api.auth.admission import owner_of
from hostd.api.problems import problem_of
from hostd.api.route import LINES, V1, Route, body_of, line_of, reply, reply_list, start_lines
from hostd.api.services import services_of
from hostd.cloud.providers.policy import policy
from hostd.control.cloud import cloud, cloud_setup, cloud_trials
from hostd.errors import InvalidError, NotFoundError, to_problem
from hostd.model.cloud import Costs, LaunchInfo, PoolInfo
from hostd.model.cloud_setup import CheckRequest, CloudEvent, PoolChange, PoolRequest, PoolSetup

POOLS = V1 + "/cloud/pools"


def _flag(request: web.Request, name: str, *, default: bool) -> bool:
    text = request.query.get(name, str(default)).lower()
    if text not in ("true", "false", "1", "0"):
        raise InvalidError(f"{name} is {text[:80]!r}, expected true or false")
    return text in ("true", "1")


async def list_pools(request: web.Request) -> web.Response:
    """GET /api/v1/cloud/pools."""
    wish = request.query.get("cloud", "auto"), request.query.getall("region", [])
    return reply_list(await cloud.list_pools(services_of(request), *wish))


async def add_pool(request: web.Request) -> web.Response:
    """POST /api/v1/cloud/pools."""
    wanted = await body_of(request, PoolRequest)
    return reply(await cloud_setup.add(services_of(request), wanted))


async def show_pool(request: web.Request) -> web.Response:
    """GET /api/v1/cloud/pools/{name}."""
    return reply(await cloud.show_pool(services_of(request), request.match_info["name"]))


async def change_pool(request: web.Request) -> web.Response:
    """PATCH /api/v1/cloud/pools/{name}."""
    wanted = await body_of(request, PoolChange)
    return reply(await cloud_setup.change(services_of(request), request.match_info["name"], wanted))


async def remove_pool(request: web.Request) -> web.Response:
    """DELETE /api/v1/cloud/pools/{name}."""
    name, force = request.match_info["name"], _flag(request, "force", default=False)
    return reply(await cloud.remove_pool(services_of(request), name, force=force))


async def show_launch(request: web.Request) -> web.Response:
    """GET /api/v1/cloud/launches/{id}."""
    return reply(await cloud.show_launch(services_of(request), request.match_info["id"]))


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


async def check_pool(request: web.Request) -> web.StreamResponse:
    """POST /api/v1/cloud/pools/{name}/check."""
    services, name, user = services_of(request), request.match_info["name"], owner_of(request)
    launch = (await body_of(request, CheckRequest)).launch
    return await _tell_of(
        request, lambda tell: cloud_trials.check(services, name, user, tell, launch=launch)
    )


async def bake_pool(request: web.Request) -> web.StreamResponse:
    """POST /api/v1/cloud/pools/{name}/bake."""
    services, name, user = services_of(request), request.match_info["name"], owner_of(request)
    return await _tell_of(request, lambda tell: cloud_trials.bake(services, name, user, tell))


async def show_costs(request: web.Request) -> web.Response:
    """GET /api/v1/cloud/costs."""
    return reply(await cloud.costs(services_of(request), request.query.get("user")))


async def show_cloud_policy(request: web.Request) -> web.Response:
    """GET /api/v1/cloud/policy/{provider}."""
    with_setup = _flag(request, "setup", default=True)
    match request.match_info["provider"]:
        case "aws" | "gcp" as provider:
            return reply(policy(provider, with_setup=with_setup))
        case other:
            raise NotFoundError(f"there is no provider {other[:80]}", hint="there are aws and gcp")


ROUTES = (
    Route(
        "GET",
        POOLS,
        list_pools,
        "List cloud pools",
        reply=PoolInfo,
        many=True,
        query=(("cloud", "only of this provider or name"), ("region", "only in it; repeatable")),
    ),
    Route(
        "POST",
        POOLS,
        add_pool,
        "Check and add a cloud pool",
        request=PoolRequest,
        reply=PoolSetup,
        role="admin",
    ),
    Route("GET", POOLS + "/{name}", show_pool, "Show a pool and its instances", reply=PoolInfo),
    Route(
        "PATCH",
        POOLS + "/{name}",
        change_pool,
        "Change, pause or resume a cloud pool",
        request=PoolChange,
        reply=PoolSetup,
        role="admin",
    ),
    Route(
        "DELETE",
        POOLS + "/{name}",
        remove_pool,
        "Remove a cloud pool and terminate its instances",
        reply=PoolInfo,
        query=(("force", "true: also while work runs there"),),
        role="admin",
    ),
    Route(
        "POST",
        POOLS + "/{name}/check",
        check_pool,
        "Check a cloud pool, if asked with an instance",
        request=CheckRequest,
        reply=CloudEvent,
        media=LINES,
        role="admin",
    ),
    Route(
        "POST",
        POOLS + "/{name}/bake",
        bake_pool,
        "Bake a cloud pool's images",
        reply=CloudEvent,
        media=LINES,
        role="admin",
    ),
    Route("GET", V1 + "/cloud/launches/{id}", show_launch, "Show a launch", reply=LaunchInfo),
    Route(
        "GET",
        V1 + "/cloud/costs",
        show_costs,
        "What pools and users have spent, against their budgets",
        reply=Costs,
        query=(("user", "only this one beside the pools"),),
    ),
    Route(
        "GET",
        V1 + "/cloud/policy/{provider}",
        show_cloud_policy,
        "The least rights that hostd needs in `aws` or `gcp`",
        query=(("setup", "false: without those for the firewall and for baking"),),
    ),
)
