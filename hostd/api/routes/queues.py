"""Routes for the items of queues."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import request_id_of
from hostd.api.auth.border import own_object
from hostd.api.route import V1, Route, body_of, reply
from hostd.api.services import SERVICES, services_of
from hostd.control.objects import queues
from hostd.control.objects.objects import required
from hostd.model import Done, QueueClear, QueueItems, QueuePut, QueueReturn, QueueScan, QueueTake


async def end_waits(app: web.Application) -> None:
    """Answer who waits, when the daemon stops."""
    app[SERVICES].waiters.close()


async def put_items(request: web.Request) -> web.Response:
    """POST /api/v1/queues/{id}/put."""
    wanted = await body_of(request, QueuePut)
    return reply(await queues.put(services_of(request), request.match_info["id"], wanted))


async def take_items(request: web.Request) -> web.Response:
    """POST /api/v1/queues/{id}/take."""
    wanted = await body_of(request, QueueTake)
    return reply(await queues.take(services_of(request), request.match_info["id"], wanted))


async def return_items(request: web.Request) -> web.Response:
    """POST /api/v1/queues/{id}/return."""
    wanted = await body_of(request, QueueReturn)
    return reply(await queues.give_back(services_of(request), request.match_info["id"], wanted))


async def scan_queue(request: web.Request) -> web.Response:
    """POST /api/v1/queues/{id}/items."""
    wanted = await body_of(request, QueueScan)
    return reply(await queues.scan(services_of(request), request.match_info["id"], wanted))


async def count_items(request: web.Request) -> web.Response:
    """GET /api/v1/queues/{id}/count."""
    services = services_of(request)
    row = await required(services, request.match_info["id"], "queue")
    partition = None if "total" in request.query else request.query.get("partition", "")
    now_us = services.clock.wall_us()
    return reply(Done(count=await services.store.queues.length(row.id, partition, now_us=now_us)))


async def clear_queue(request: web.Request) -> web.Response:
    """POST /api/v1/queues/{id}/clear."""
    services, request_id = services_of(request), await request_id_of(request)
    wanted = await body_of(request, QueueClear)
    return reply(
        Done(count=await queues.clear(services, request_id, request.match_info["id"], wanted))
    )


ONE = V1 + "/queues/{id}"
OF_PARTITION = (
    ("partition", "of this partition; none: the default one"),
    ("total", "of all partitions"),
)
ROUTES = (
    Route(
        "POST",
        ONE + "/put",
        put_items,
        "Append items to a queue, or wait for room",
        request=QueuePut,
        reply=Done,
        containers=own_object,
    ),
    Route(
        "POST",
        ONE + "/take",
        take_items,
        "Take items from a queue, or wait for one",
        request=QueueTake,
        reply=QueueItems,
        containers=own_object,
    ),
    Route(
        "POST",
        ONE + "/return",
        return_items,
        "Put back what a request took",
        request=QueueReturn,
        reply=Done,
        containers=own_object,
    ),
    Route(
        "POST",
        ONE + "/items",
        scan_queue,
        "Read items of a queue, which stay there",
        request=QueueScan,
        reply=QueueItems,
        containers=own_object,
        role="viewer",
    ),
    Route(
        "GET",
        ONE + "/count",
        count_items,
        "How many items a queue has",
        reply=Done,
        query=OF_PARTITION,
        containers=own_object,
    ),
    Route(
        "POST",
        ONE + "/clear",
        clear_queue,
        "Drop the items of a queue",
        request=QueueClear,
        reply=Done,
        containers=own_object,
    ),
)
