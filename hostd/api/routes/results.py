"""The route for results of durable calls: many calls at once, waiting for the first that comes."""

from __future__ import annotations

import struct

import msgspec
from aiohttp import web

from hostd.api.auth.admission import caller_of
from hostd.api.auth.border import check_apps, unguarded
from hostd.api.auth.ownership import check_access, is_exempt
from hostd.api.route import route
from hostd.control.access import things
from hostd.control.apps.results import Results
from hostd.functions import Scheduler
from hostd.model import ResultsRequest
from hostd.store import Store


@route("POST /results", public=False, containers=unguarded, media="application/octet-stream")
async def read_results(
    store: Store,
    dispatcher: Scheduler,
    results: Results,
    request: web.Request,
    wanted: ResultsRequest,
) -> web.Response:
    """Results of durable calls, as soon as one is there.

    The answer is a length (4 bytes, big-endian), a ResultsHeader, and the results' fields.
    """
    caller = caller_of(request)
    if caller is not None or not is_exempt(request):
        rows = await store.calls.find_all([each.call for each in wanted.wanted])
        await check_apps(store, dispatcher, caller, *(row.app_id for row in rows))
        for row in rows:
            check_access(request, things.of_call(store, dispatcher, row), "see")
    header, fields = await results.wait_for(wanted, caller)
    text = msgspec.json.encode(header)
    body = b"".join((struct.pack(">I", len(text)), text, *fields))
    return web.Response(body=body, content_type="application/octet-stream")
