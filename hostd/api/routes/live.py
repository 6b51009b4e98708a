"""Tells browsers what has changed, so that they ask again for what they show.

``GET /api/v1/live`` is one WebSocket per tab. The client names topics; the server answers with the
names of those that changed, at most every ``NOTICE_S``, and sends nothing while nothing changes.
The content itself comes from the ordinary routes: a page shows nothing that ``hostctl`` cannot.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import msgspec
from aiohttp import WSMsgType, web

from hostd.api.route import route
from hostd.clock import Clock
from hostd.errors import InvalidError
from hostd.functions import Scheduler
from hostd.model import Record
from hostd.store import Store

NOTICE_S = 0.25
"""A person cannot follow more; a busy host is looked at four times a second whoever watches."""
METRICS_US = 2_000_000
PING_S = 10.0
TOPICS_MAX = 50


class Watch(Record, frozen=True, kw_only=True):
    """What the client wants to hear of; replaces what it asked for before."""

    topics: list[str]


def _work(dispatcher: Scheduler) -> object:
    now = dispatcher.statistics()
    return (
        now.apps, now.containers, now.containers_starting, now.containers_started, now.calls_open,
        now.calls_done, now.inputs_queued, now.inputs_running, now.inputs_done,
    )  # fmt: skip


def _versions(store: Store, clock: Clock, dispatcher: Scheduler) -> dict[str, Callable[[], object]]:
    """Return for each topic a function whose result differs when the topic has changed.

    ``state`` is what the store keeps (images, apps, volumes …), ``work`` is containers and calls,
    and ``metrics`` changes every two seconds.
    """
    return {
        "state": lambda: store.statistics().applied,
        "work": lambda: _work(dispatcher),
        "metrics": lambda: clock.monotonic_us() // METRICS_US,
    }


@route("GET /live", media="application/octet-stream")
async def watch(
    store: Store, clock: Clock, dispatcher: Scheduler, request: web.Request
) -> web.StreamResponse:
    """Hear what has changed (WebSocket).

    The client sends ``{"topics": […]}``, and the server ``{"changed": […]}``.
    """
    socket = web.WebSocketResponse(heartbeat=PING_S, max_msg_size=64 * 1024)
    await socket.prepare(request)
    request.app[OPEN_WATCHES].add(socket)
    version_of = _versions(store, clock, dispatcher)
    wanted: dict[str, object] = {}
    try:
        async with asyncio.TaskGroup() as tasks:
            notices = tasks.create_task(_notify(socket, version_of, wanted))
            async for message in socket:
                if message.type is not WSMsgType.TEXT:
                    raise InvalidError("messages are JSON text")
                topics = msgspec.json.decode(message.data, type=Watch).topics
                unknown = sorted(set(topics) - version_of.keys())
                if unknown or len(topics) > TOPICS_MAX:
                    raise InvalidError(f"no topic {unknown[:1]}, there are {sorted(version_of)}")
                for gone in wanted.keys() - set(topics):
                    del wanted[gone]
                for topic in topics:
                    wanted.setdefault(topic, None)  # None: told at once, whatever was before
            notices.cancel()
    except* (ConnectionError, InvalidError, msgspec.MsgspecError) as group:
        await socket.close(code=1008, message=str(group.exceptions[0]).encode()[:120])
    finally:
        request.app[OPEN_WATCHES].discard(socket)
    return socket


async def _notify(
    socket: web.WebSocketResponse,
    version_of: dict[str, Callable[[], object]],
    wanted: dict[str, object],
) -> None:
    while not socket.closed:
        versions = {topic: version_of[topic]() for topic in wanted}
        if changed := [topic for topic, version in versions.items() if wanted[topic] != version]:
            wanted.update(versions)
            await socket.send_str(msgspec.json.encode({"changed": changed}).decode())
        await asyncio.sleep(NOTICE_S)


OPEN_WATCHES: web.AppKey[set[web.WebSocketResponse]] = web.AppKey("open_watches", set)


async def end_watches(app: web.Application) -> None:
    """Close every watch when the daemon stops; browsers connect again by themselves."""
    for socket in [*app[OPEN_WATCHES]]:
        await socket.close(code=1012, message=b"the daemon stops")
