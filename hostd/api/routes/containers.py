"""Routes for containers."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import Who
from hostd.api.auth.redaction import container_for
from hostd.api.auth.work_access import check_may_see, check_work
from hostd.api.route import route
from hostd.api.routes.calls import LIMIT_DEFAULT, LIMIT_MAX, number_of
from hostd.control.work.containers import Containers
from hostd.control.work.index import WorkIndex
from hostd.model import ContainerInfo
from hostd.model.allocations import WaitingRequest
from hostd.scheduler.loop import Allocator


@route(
    "GET /containers",
    public=False,
    without_leader=True,
    query=(
        ("all", "1: also those of functions and jobs that ended lately"),
        ("every_kind", "1: also those of sandboxes, shells, workspaces and builds"),
    ),
)
async def list_containers(
    containers: Containers, request: web.Request, who: Who
) -> list[ContainerInfo]:
    """List containers."""
    everything = request.query.get("all") == "1"
    if request.query.get("every_kind") == "1":
        found = await containers.of_all_kinds(who, everything=everything)
    else:
        found = await containers.list_containers(everything=everything)
    return [container_for(request, each) for each in found]


@route("GET /containers/{id}", public=False)
async def show_container(
    index: WorkIndex, containers: Containers, request: web.Request, ref: str
) -> ContainerInfo:
    """Show a container."""
    found = await containers.locate(ref)
    check_may_see(index, request, found.work)
    return container_for(request, await containers.info_of(found))


@route(
    "POST /containers/{id}/stop",
    public=False,
    event="stopped container {}",
)
async def stop_container(
    index: WorkIndex, containers: Containers, request: web.Request, who: Who, ref: str
) -> ContainerInfo:
    """Stop a container.

    Its input, if it has one, is run again elsewhere.
    """
    found = await containers.locate(ref)
    await check_work(index, request, found.work, "change")
    return await containers.info_of(found._replace(work=await index.stop(found.work, who.name)))


@route(
    "GET /waiting",
    public=False,
    without_leader=True,
    query=(
        ("limit", "how many, from the head"),
        ("app", "only those of the app with this id"),
        ("jobs", "0: all work but jobs"),
    ),
)
async def list_waiting(allocator: Allocator, request: web.Request) -> list[WaitingRequest]:
    """List the work that waits for a container, with its place and reason."""
    limit = number_of(request, "limit", LIMIT_DEFAULT, LIMIT_MAX)
    if request.query.get("jobs") == "0":
        app_id = request.query.get("app", "")
        others = (each for each in allocator.queue if each.kind != "job")
        found = (allocator.waiting(each.id) for each in others if app_id in ("", each.app_id))
        return sorted(filter(None, found), key=lambda each: each.place)[:limit]
    return allocator.first_waiting(limit, app_id=request.query.get("app", ""))
