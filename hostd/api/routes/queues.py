"""Routes for the items of queues."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import RequestId
from hostd.api.auth.border import own_object
from hostd.api.auth.content_access import ContentAccess
from hostd.api.auth.owner_rules import object_reader, object_user
from hostd.api.route import route
from hostd.clock import Clock
from hostd.control.objects.objects import required
from hostd.control.objects.queues import Queues
from hostd.model import Done, QueueClear, QueueItems, QueuePut, QueueReturn, QueueScan, QueueTake
from hostd.store import Store

OF_PARTITION = (
    ("partition", "of this partition; none: the default one"),
    ("total", "of all partitions"),
)


async def end_waits(queues: Queues, app: web.Application) -> None:
    """Answer who waits, when the daemon stops."""
    queues.waiters.close()


@route(
    "POST /queues/{id}/put", public=False, rule=object_user, containers=own_object, state_only=True
)
async def put_items(queues: Queues, queue_id: str, wanted: QueuePut) -> Done:
    """Append items to a queue, or wait for room."""
    return await queues.put(queue_id, wanted)


@route(
    "POST /queues/{id}/take", public=False, rule=object_user, containers=own_object, state_only=True
)
async def take_items(
    queues: Queues, content: ContentAccess, queue_id: str, wanted: QueueTake
) -> QueueItems:
    """Take items from a queue, or wait for one."""
    found = await queues.take(queue_id, wanted)
    content.note_shown(queue_id, found.items)
    return found


@route(
    "POST /queues/{id}/return",
    public=False,
    rule=object_user,
    containers=own_object,
    state_only=True,
)
async def return_items(queues: Queues, queue_id: str, wanted: QueueReturn) -> Done:
    """Put back what a request took."""
    return await queues.give_back(queue_id, wanted)


@route(
    "POST /queues/{id}/items",
    public=False,
    rule=object_reader,
    containers=own_object,
    role="viewer",
    state_only=True,
)
async def scan_queue(
    queues: Queues, content: ContentAccess, queue_id: str, wanted: QueueScan
) -> QueueItems:
    """Read items of a queue, which stay there."""
    found = await queues.scan(queue_id, wanted)
    content.note_shown(queue_id, found.items)
    return found


@route(
    "GET /queues/{id}/count",
    public=False,
    rule=object_reader,
    query=OF_PARTITION,
    containers=own_object,
    state_only=True,
)
async def count_items(store: Store, clock: Clock, request: web.Request, queue_id: str) -> Done:
    """How many items a queue has."""
    row = await required(store, queue_id, "queue")
    partition = None if "total" in request.query else request.query.get("partition", "")
    now_us = clock.wall_us()
    return Done(count=await store.queues.length(row.id, partition, now_us=now_us))


@route(
    "POST /queues/{id}/clear",
    public=False,
    rule=object_user,
    containers=own_object,
    state_only=True,
    event="cleared {}",
)
async def clear_queue(
    queues: Queues, request_id: RequestId, queue_id: str, wanted: QueueClear
) -> Done:
    """Drop the items of a queue."""
    return Done(count=await queues.clear(request_id, queue_id, wanted))
