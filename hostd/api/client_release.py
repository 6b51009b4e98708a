"""Refuses the requests of a client that is newer than this daemon, before they have any effect."""

from __future__ import annotations

from aiohttp import web

from hostd import __version__
from hostd.api.problems import Handler
from hostd.shared.lab_release import INSTALL_HINT, is_newer, mismatch


async def refuse_newer_client(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Compare the version that the client states. One that states none gets today's API."""
    stated = request.headers.get("Hostd-Client", __version__)
    if stated != __version__ and is_newer(stated, __version__):
        raise mismatch(stated[:40], __version__, INSTALL_HINT)
    return await handler(request)
