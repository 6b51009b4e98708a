"""Routes for the items of queues. Who waits for an item or for room is woken by who brings it."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.border import own_object
from hostd.api.route import V1, Route, body_of, reply
from hostd.api.services import services_of
from hostd.control.objects import required
from hostd.control.values import stored_values
from hostd.control.waiting import Waiters
from hostd.errors import QueueFullError
from hostd.model import Done, QueueClear, QueueItems, QueuePut, QueueReturn, QueueScan, QueueTake
from hostd.store import ClearQueue, PutItems, ReturnItems, TakeItems

WAITERS: web.AppKey[Waiters] = web.AppKey("queue_waiters", Waiters)


async def end_waits(app: web.Application) -> None:
    """Answer who waits, when the daemon stops."""
    app[WAITERS].close()


async def put_items(request: web.Request) -> web.Response:
    """POST /api/v1/queues/{id}/put."""
    services, waiters = services_of(request), request.app[WAITERS]
    wanted = await body_of(request, QueuePut)
    queue_id, partition = request.match_info["id"], wanted.partition
    items = tuple(await stored_values(services, wanted.items))
    full: list[QueueFullError] = []

    async def append() -> int | None:
        command = PutItems(
            at_us=services.clock.wall_us(),
            queue_id=queue_id,
            partition=partition,
            items=items,
            ttl_us=round(wanted.partition_ttl_s * 1e6),
            request_id=wanted.request_id,
        )
        try:
            length = await services.store.propose(command)
        except QueueFullError as error:
            full[:] = [error]
            return None
        assert isinstance(length, int), length
        return length

    length = await waiters.until((queue_id, partition, "room"), append, timeout_s=wanted.wait_s)
    if length is None:
        raise full[0]
    waiters.wake((queue_id, partition, "items"), len(items))
    waiters.wake((queue_id, partition, "readers"))
    return reply(Done(count=length))


async def take_items(request: web.Request) -> web.Response:
    """POST /api/v1/queues/{id}/take."""
    services, waiters = services_of(request), request.app[WAITERS]
    wanted = await body_of(request, QueueTake)
    queue_id, partition = request.match_info["id"], wanted.partition
    await required(services, queue_id, "queue")

    async def take() -> QueueItems | None:
        now_us = services.clock.wall_us()
        if not await services.store.queues.can_take(
            queue_id, partition, wanted.request_id, now_us=now_us
        ):
            return None
        command = TakeItems(
            at_us=services.clock.wall_us(),
            queue_id=queue_id,
            partition=partition,
            count=wanted.count,
            request_id=wanted.request_id,
        )
        taken = await services.store.propose(command)
        assert isinstance(taken, QueueItems), taken
        return taken if taken.items else None

    key = (queue_id, partition, "items")
    taken = await waiters.until(key, take, timeout_s=wanted.wait_s)
    if taken is None:
        return reply(QueueItems(items=[]))
    waiters.wake((queue_id, partition, "room"), len(taken.items))
    return reply(taken)


async def return_items(request: web.Request) -> web.Response:
    """POST /api/v1/queues/{id}/return."""
    services = services_of(request)
    wanted = await body_of(request, QueueReturn)
    queue_id, partition = request.match_info["id"], wanted.partition
    command = ReturnItems(
        at_us=services.clock.wall_us(),
        queue_id=queue_id,
        partition=partition,
        request_id=wanted.request_id,
    )
    returned = await services.store.propose(command)
    assert isinstance(returned, int), returned
    request.app[WAITERS].wake((queue_id, partition, "items"), returned)
    return reply(Done(count=returned))


async def scan_queue(request: web.Request) -> web.Response:
    """POST /api/v1/queues/{id}/items."""
    services, waiters = services_of(request), request.app[WAITERS]
    wanted = await body_of(request, QueueScan)
    row = await required(services, request.match_info["id"], "queue")

    async def look() -> QueueItems | None:
        now_us = services.clock.wall_us()
        found = await services.store.queues.items(
            row.id, wanted.partition, after=wanted.after, now_us=now_us
        )
        return found if found.items else None

    key = (row.id, wanted.partition, "readers")
    found = await waiters.until(key, look, timeout_s=wanted.wait_s)
    return reply(found or QueueItems(items=[], last=wanted.after))


async def count_items(request: web.Request) -> web.Response:
    """GET /api/v1/queues/{id}/count."""
    services = services_of(request)
    row = await required(services, request.match_info["id"], "queue")
    partition = None if "total" in request.query else request.query.get("partition", "")
    now_us = services.clock.wall_us()
    return reply(Done(count=await services.store.queues.length(row.id, partition, now_us=now_us)))


async def clear_queue(request: web.Request) -> web.Response:
    """POST /api/v1/queues/{id}/clear."""
    services = services_of(request)
    wanted = await body_of(request, QueueClear)
    queue_id = request.match_info["id"]
    command = ClearQueue(
        at_us=services.clock.wall_us(),
        queue_id=queue_id,
        partition=None if wanted.everything else wanted.partition,
    )
    dropped = await services.store.propose(command)
    assert isinstance(dropped, int), dropped
    request.app[WAITERS].wake((queue_id, wanted.partition, "room"))
    return reply(Done(count=dropped))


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
