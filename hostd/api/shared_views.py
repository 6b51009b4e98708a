"""Lets open pages share the views that they all request after the same notice of ``/live``.

A page names the time of that notice in a header. A view whose computation began later shows the
noticed change, so it serves every such page. A request without the header gets a view of its own.
Only the computation is shared: each request is admitted, and filtered by its sender's rights.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, field
from typing import Final, cast

from aiohttp import web

from hostd.api.route import IS_LEADERLESS, whole_number

NOTICED: Final = "Hostd-Noticed"
KEPT_S: Final = 2.0
"""This also bounds a view's age for a page whose notice has another leader's time."""


@dataclass
class _View:
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    begun_us: int = -1
    value: object = None


VIEWS: web.AppKey[dict[Hashable, _View]] = web.AppKey("shared_views", dict)


def notice_time_us() -> int:
    """Return the time by which notices and views are ordered."""
    return time.monotonic_ns() // 1_000


async def shared_view[T](
    request: web.Request, compute: Callable[[], Awaitable[T]], *audience: Hashable
) -> T:
    """Return the view for a request's path and query. The caller must not change it.

    Args:
        audience: everything about the request's sender on which ``compute`` depends.
    """
    if NOTICED not in request.headers or IS_LEADERLESS in request:
        return await compute()
    noticed_us = whole_number(NOTICED, request.headers[NOTICED])
    views, key = request.app[VIEWS], (request.path_qs, audience)
    if (view := views.get(key)) is None:
        view = views[key] = _View()
        asyncio.get_running_loop().call_later(KEPT_S, views.pop, key)
    async with view.lock:
        if view.begun_us < noticed_us:
            begun_us = notice_time_us()
            view.value = await compute()
            view.begun_us = begun_us
        return cast("T", view.value)
