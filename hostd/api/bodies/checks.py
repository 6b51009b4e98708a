"""The checks of a decoded body that need the cluster's state."""

from __future__ import annotations

from aiohttp import web

from hostd.api.bodies.patterns import check_line_breaks, may_have_final_line_break
from hostd.model import Record
from hostd.store import Store


async def check_body(store: Store, request: web.Request, wanted: Record, body: bytes) -> None:
    """Refuse a record before any rule or handler sees it. ``body`` is its JSON."""
    if may_have_final_line_break(body):
        check_line_breaks(wanted, await store.objects.names_with_line_break())
