"""Counts a client's upload or download as a transfer to which the repair's moves give way."""

from __future__ import annotations

from typing import Final

from aiohttp import web

from hostd.api.problems import Handler
from hostd.api.route import endpoint_of
from hostd.peer.storage.transfers import Transfers

_OF_FILES: Final = ("application/octet-stream", "application/x-tar")


async def report_transfer(
    transfers: Transfers, request: web.Request, handler: Handler
) -> web.StreamResponse:
    """Report each host that the bytes pass, whichever of them answers."""
    endpoint = endpoint_of(request)
    if endpoint is None or not endpoint.route.grows:
        return await handler(request)
    has_raw_body = request.body_exists and endpoint.route.request is None
    if not has_raw_body and endpoint.route.media not in _OF_FILES:
        return await handler(request)
    with transfers.awaited():
        return await handler(request)
