"""Tells browsers what has changed, so that they ask again for what they show.

``GET /api/v1/live`` is one WebSocket per tab. The client names topics; the server answers with the
names of those that changed, at most every ``NOTICE_S``, and sends nothing while nothing changes.
The content itself comes from the ordinary routes: a page shows nothing that ``hostctl`` cannot.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sized

import msgspec
from aiohttp import WSMsgType, web

from hostd.api.route import route
from hostd.api.shared_views import notice_time_us
from hostd.clock import Clock
from hostd.errors import InvalidError
from hostd.functions import Scheduler
from hostd.model import Record
from hostd.store import Store

NOTICE_S = 0.25
"""A person cannot follow more; a busy host is looked at four times a second whoever watches."""
TICKS_BETWEEN_NOTICES_MAX = 8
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


class Notices:
    """Decides which changes one page is told at each tick."""

    def __init__(self, version_of: dict[str, Callable[[], object]]) -> None:
        self._version_of = version_of
        self._told: dict[str, tuple[object, int]] = {}
        """This holds the version and the tick of each topic's last notice."""

    def follow(self, topics: list[str]) -> None:
        """Replace the topics. A new one is told at the next tick."""
        self._told = {topic: self._told.get(topic, (None, -1)) for topic in topics}

    def due(self, tick: int, pages: int) -> list[str]:
        """Return the changed topics. The more pages are open, the less often is a topic named."""
        period, changed = min(pages, TICKS_BETWEEN_NOTICES_MAX), []
        for topic, (told, told_at) in self._told.items():
            if tick // period != told_at // period and (now := self._version_of[topic]()) != told:
                self._told[topic] = now, tick
                changed.append(topic)
        return changed


@route("GET /live", public=False, media="application/octet-stream")
async def watch(
    store: Store, clock: Clock, dispatcher: Scheduler, request: web.Request
) -> web.StreamResponse:
    """Hear what has changed (WebSocket).

    The client sends ``{"topics": […]}``, and the server ``{"changed": […], "at_us": …}``.
    """
    socket = web.WebSocketResponse(heartbeat=PING_S, max_msg_size=64 * 1024)
    await socket.prepare(request)
    request.app[OPEN_WATCHES].add(socket)
    version_of = _versions(store, clock, dispatcher)
    wanted = Notices(version_of)
    try:
        async with asyncio.TaskGroup() as tasks:
            notices = tasks.create_task(_notify(socket, wanted, request.app[OPEN_WATCHES]))
            async for message in socket:
                if message.type is not WSMsgType.TEXT:
                    raise InvalidError("messages are JSON text")
                topics = msgspec.json.decode(message.data, type=Watch).topics
                unknown = sorted(set(topics) - version_of.keys())
                if unknown or len(topics) > TOPICS_MAX:
                    raise InvalidError(f"no topic {unknown[:1]}, there are {sorted(version_of)}")
                wanted.follow(topics)
            notices.cancel()
    except* (ConnectionError, InvalidError, msgspec.MsgspecError) as group:
        await socket.close(code=1008, message=str(group.exceptions[0]).encode()[:120])
    finally:
        request.app[OPEN_WATCHES].discard(socket)
    return socket


async def _notify(socket: web.WebSocketResponse, wanted: Notices, pages: Sized) -> None:
    """All pages have the same ticks, so that they request their views together and share them."""
    loop = asyncio.get_running_loop()
    while not socket.closed:
        tick = round(loop.time() / NOTICE_S)
        if changed := wanted.due(tick, len(pages)):
            notice = {"changed": changed, "at_us": notice_time_us()}
            await socket.send_str(msgspec.json.encode(notice).decode())
        await asyncio.sleep((tick + 1) * NOTICE_S - loop.time())


OPEN_WATCHES: web.AppKey[set[web.WebSocketResponse]] = web.AppKey("open_watches", set)


async def end_watches(app: web.Application) -> None:
    """Close every watch when the daemon stops; browsers connect again by themselves."""
    for socket in [*app[OPEN_WATCHES]]:
        await socket.close(code=1012, message=b"the daemon stops")
