"""The route for results of durable calls: many calls at once, waiting for the first that comes."""

from __future__ import annotations

import struct

import msgspec
from aiohttp import web

from hostd.api.auth.admission import caller_of
from hostd.api.auth.border import check_apps, unguarded
from hostd.api.route import V1, Route, body_of
from hostd.api.services import services_of
from hostd.control.apps import results
from hostd.model import ResultsRequest


async def read_results(request: web.Request) -> web.Response:
    """POST /api/v1/results: 4 bytes big-endian length, ResultsHeader, then the results' fields."""
    services, caller = services_of(request), caller_of(request)
    wanted = await body_of(request, ResultsRequest)
    if caller is not None:
        await check_apps(services, caller, *await results.apps_of(services, wanted))
    header, fields = await results.wait_for(services, wanted, caller)
    text = msgspec.json.encode(header)
    body = b"".join((struct.pack(">I", len(text)), text, *fields))
    return web.Response(body=body, content_type="application/octet-stream")


ROUTES = (
    Route(
        "POST",
        V1 + "/results",
        read_results,
        "Results of durable calls, as soon as one is there",
        request=ResultsRequest,
        containers=unguarded,
        media="application/octet-stream",
    ),
)
