"""Routes for containers."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import owner_of
from hostd.api.route import V1, Route, reply, reply_list
from hostd.api.routes.calls import LIMIT_DEFAULT, LIMIT_MAX, number_of
from hostd.api.services import services_of
from hostd.control.work import containers
from hostd.model import ContainerInfo
from hostd.model.allocations import WaitingRequest


async def list_containers(request: web.Request) -> web.Response:
    """GET /api/v1/containers: live ones; ``all=1`` adds those that ended lately."""
    everything = request.query.get("all") == "1"
    return reply_list(await containers.list_containers(services_of(request), everything=everything))


async def show_container(request: web.Request) -> web.Response:
    """GET /api/v1/containers/{id}."""
    return reply(await containers.container_info(services_of(request), request.match_info["id"]))


async def stop_container(request: web.Request) -> web.Response:
    """POST /api/v1/containers/{id}/stop: its input, if it has one, is run again elsewhere."""
    services, ref = services_of(request), request.match_info["id"]
    return reply(await containers.stop_container(services, ref, owner_of(request)))


async def list_waiting(request: web.Request) -> web.Response:
    """GET /api/v1/waiting: the queue of requests for containers, from its head."""
    limit = number_of(request, "limit", LIMIT_DEFAULT, LIMIT_MAX)
    allocator = services_of(request).allocator
    if request.query.get("jobs") == "0":
        app_id = request.query.get("app", "")
        others = (each for each in allocator.queue if each.kind != "job")
        found = (allocator.waiting(each.id) for each in others if app_id in ("", each.app_id))
        return reply_list(sorted(filter(None, found), key=lambda each: each.place)[:limit])
    return reply_list(allocator.first_waiting(limit, app_id=request.query.get("app", "")))


ROUTES = (
    Route(
        "GET",
        V1 + "/waiting",
        list_waiting,
        "List the work that waits for a container, with its place and reason",
        reply=WaitingRequest,
        many=True,
        query=(
            ("limit", "how many, from the head"),
            ("app", "only those of the app with this id"),
            ("jobs", "0: all work but jobs"),
        ),
    ),
    Route(
        "GET",
        V1 + "/containers",
        list_containers,
        "List containers",
        reply=ContainerInfo,
        many=True,
        query=(("all", "1: also those that ended lately"),),
    ),
    Route(
        "GET",
        V1 + "/containers/{id}",
        show_container,
        "Show a container",
        reply=ContainerInfo,
    ),
    Route(
        "POST",
        V1 + "/containers/{id}/stop",
        stop_container,
        "Stop a container",
        reply=ContainerInfo,
    ),
)
