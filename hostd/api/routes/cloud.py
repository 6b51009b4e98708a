"""Routes for cloud pools. Everybody may see them; only admins change them or spend through them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from aiohttp import web
from msgspec import UNSET

from hostd.api.auth.admission import owner_of
from hostd.api.problems import problem_of
from hostd.api.route import LINES, line_of, reply, route, start_lines
from hostd.api.routes.events import add_to_event, note_change, note_differences, note_failure
from hostd.cloud.controller import cloud_trials
from hostd.cloud.controller.cloud_pools import CloudPools
from hostd.cloud.controller.cloud_setup import PoolEditor
from hostd.cloud.controller.cloud_trials import PoolTrials
from hostd.cloud.providers.policy import policy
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
    public=False,
    query=(("cloud", "only of this provider or name"), ("region", "only in it; repeatable")),
)
async def list_pools(cloud_pools: CloudPools, request: web.Request) -> list[PoolInfo]:
    """List cloud pools."""
    wish = request.query.get("cloud", "auto"), request.query.getall("region", [])
    return await cloud_pools.list_pools(*wish)


@route("POST /cloud/pools", public=False, role="admin", event="added cloud pool {}")
async def add_pool(pool_editor: PoolEditor, request: web.Request, wanted: PoolRequest) -> PoolSetup:
    """Check and add a cloud pool."""
    added = await pool_editor.add(wanted)
    add_to_event(request, f" at {wanted.provider} in {wanted.region}")
    return added


@route("GET /cloud/pools/{name}", public=False)
async def show_pool(cloud_pools: CloudPools, name: str) -> PoolInfo:
    """Show a pool and its instances."""
    return await cloud_pools.show_pool(name)


@route("PATCH /cloud/pools/{name}", public=False, role="admin", event="changed cloud pool {}")
async def change_pool(
    cloud_pools: CloudPools,
    pool_editor: PoolEditor,
    request: web.Request,
    name: str,
    wanted: PoolChange,
) -> PoolSetup:
    """Change, pause or resume a cloud pool."""
    old = await cloud_pools.show_pool(name)
    changed = await pool_editor.change(name, wanted)
    add_to_event(request, "" if wanted.credentials is UNSET else " and its credentials")
    note_change(request, "state", old.state, changed.info.state)
    note_differences(request, old.pool, changed.info.pool, is_private=True)
    return changed


@route(
    "DELETE /cloud/pools/{name}",
    public=False,
    query=(("force", "true: also while work runs there"),),
    role="admin",
    event="removed cloud pool {}",
)
async def remove_pool(cloud_pools: CloudPools, request: web.Request, name: str) -> PoolInfo:
    """Remove a cloud pool and terminate its instances."""
    force = _flag(request, "force", default=False)
    return await cloud_pools.remove_pool(name, force=force)


@route("GET /cloud/launches/{id}", public=False)
async def show_launch(cloud_pools: CloudPools, ref: str) -> LaunchInfo:
    """Show a launch."""
    return await cloud_pools.show_launch(ref)


async def _tell_of(
    cloud_pools: CloudPools,
    request: web.Request,
    work: Callable[[cloud_trials.Tell], Awaitable[None]],
) -> web.StreamResponse:
    """Send the events of work on a pool as they come. A client that leaves cancels it."""
    await cloud_pools.show_pool(request.match_info["name"])
    events: asyncio.Queue[CloudEvent] = asyncio.Queue()

    async def run() -> None:
        try:
            await work(events.put_nowait)
        except Exception as raised:  # noqa: BLE001 - the answer has begun, so it is told there
            error = problem_of(raised)
            note_failure(request, error)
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
    public=False,
    reply=CloudEvent,
    media=LINES,
    role="admin",
    event="checked cloud pool {}",
)
async def check_pool(
    cloud_pools: CloudPools,
    pool_trials: PoolTrials,
    request: web.Request,
    name: str,
    wanted: CheckRequest,
) -> web.StreamResponse:
    """Check a cloud pool, if asked with an instance."""
    user = owner_of(request)
    launch = (wanted).launch
    return await _tell_of(
        cloud_pools, request, lambda tell: pool_trials.check(name, user, tell, launch=launch)
    )


@route(
    "POST /cloud/pools/{name}/bake",
    public=False,
    reply=CloudEvent,
    media=LINES,
    role="admin",
    event="asked to bake the images of cloud pool {}",
)
async def bake_pool(
    cloud_pools: CloudPools, pool_trials: PoolTrials, request: web.Request, name: str
) -> web.StreamResponse:
    """Bake a cloud pool's images."""
    user = owner_of(request)
    return await _tell_of(cloud_pools, request, lambda tell: pool_trials.bake(name, user, tell))


@route("GET /cloud/costs", public=False, query=(("user", "only this one beside the pools"),))
async def show_costs(cloud_pools: CloudPools, request: web.Request) -> Costs:
    """What pools and users have spent, against their budgets."""
    return await cloud_pools.costs(request.query.get("user"))


@route(
    "GET /cloud/policy/{provider}",
    public=False,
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
