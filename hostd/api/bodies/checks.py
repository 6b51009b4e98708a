"""The checks of a decoded body that need the cluster's state."""

from __future__ import annotations

import asyncio

from aiohttp import web

from hostd.api.auth.content_access import ContentAccess
from hostd.api.auth.image_access import check_images_in
from hostd.api.bodies.lengths import check_lengths
from hostd.api.bodies.patterns import (
    check_line_breaks,
    digests_in,
    may_have_digests,
    may_have_final_line_break,
)
from hostd.api.bodies.sizes import UNCHECKED_BYTES
from hostd.model import MissingRequest, Record
from hostd.shared.limits import PATH_CHARS_MAX
from hostd.store import Store


async def check_body(
    store: Store, content: ContentAccess, request: web.Request, wanted: Record, body: bytes
) -> None:
    """Refuse a record before any rule or handler sees it. ``body`` is its JSON."""
    is_large = len(body) > UNCHECKED_BYTES
    if is_large:
        await asyncio.to_thread(check_lengths, wanted)
    elif len(body) > PATH_CHARS_MAX:
        check_lengths(wanted)
    if may_have_final_line_break(body):
        check_line_breaks(wanted, await store.objects.names_with_line_break())
    await check_images_in(request, wanted)
    if isinstance(wanted, MissingRequest) or not may_have_digests(body):
        return
    if names := await asyncio.to_thread(digests_in, wanted) if is_large else digests_in(wanted):
        await content.check(request, names)
