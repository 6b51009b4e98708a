"""Leads containers to the lab's served models, through the port that they have for the mirror.

The web port is closed to containers, and often listens on the loopback only. A request that comes
this way needs a key like any other, and can reach nothing on that port but the models.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import aiohttp
from aiohttp import web

from hostd.carrier.client import Carrier
from hostd.model.served_models import MODELS_PATH
from hostd.proxy import Upstream, callers, end_to_end, unix_session

PREFIX: Final = "/.hostd"
"""No repository of the hub has a name that begins with a dot."""


async def pass_to_models(
    request: web.Request, web_socket: Path, caller: str, carrier: Carrier
) -> web.StreamResponse:
    """Stream a request below ``PREFIX`` to this host's web server, and its answer back.

    ``caller`` is the container that it comes from, or empty if that is not known.
    """
    path = request.rel_url.raw_path.removeprefix(PREFIX)
    if not re.fullmatch(MODELS_PATH, path, re.ASCII) or ".." in request.path.split("/"):
        return _error(404, f"the lab's models are at {PREFIX}/v1")
    headers = end_to_end(request.headers, ("host", "cookie", "x-forwarded-proto"))
    headers["X-Forwarded-For"] = request.remote or ""
    headers[callers.HEADER] = callers.naming(caller)
    target = request.raw_path.removeprefix(PREFIX)
    try:
        async with unix_session(web_socket, carrier) as session:
            return await Upstream(session).pass_on(request, target, headers)
    except aiohttp.ClientError, OSError:
        return _error(502, "this host cannot reach the lab's models")


def _error(status: int, text: str) -> web.Response:
    return web.json_response({"error": {"message": text}}, status=status)
