"""Routes for the entries of dicts."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import request_id_of
from hostd.api.auth.border import own_object
from hostd.api.route import V1, Route, body_of, reply
from hostd.api.services import services_of
from hostd.control.objects import dicts
from hostd.control.objects.objects import required
from hostd.model import DictFound, DictLookup, DictPage, DictPop, DictPut, DictScan, Done


async def get_entry(request: web.Request) -> web.Response:
    """POST /api/v1/dicts/{id}/get."""
    wanted = await body_of(request, DictLookup)
    return reply(await dicts.get(services_of(request), request.match_info["id"], wanted))


async def put_entries(request: web.Request) -> web.Response:
    """POST /api/v1/dicts/{id}/put."""
    wanted = await body_of(request, DictPut)
    return reply(await dicts.put(services_of(request), request.match_info["id"], wanted))


async def pop_entry(request: web.Request) -> web.Response:
    """POST /api/v1/dicts/{id}/pop."""
    wanted = await body_of(request, DictPop)
    return reply(await dicts.pop(services_of(request), request.match_info["id"], wanted))


async def scan_dict(request: web.Request) -> web.Response:
    """POST /api/v1/dicts/{id}/entries."""
    services = services_of(request)
    wanted = await body_of(request, DictScan)
    row = await required(services, request.match_info["id"], "dict")
    now_us = services.clock.wall_us()
    return reply(
        await services.store.dicts.page(
            row.id, after=wanted.after, values=wanted.values, now_us=now_us
        )
    )


async def count_entries(request: web.Request) -> web.Response:
    """GET /api/v1/dicts/{id}/count."""
    services = services_of(request)
    row = await required(services, request.match_info["id"], "dict")
    now_us = services.clock.wall_us()
    return reply(Done(count=await services.store.dicts.length(row.id, now_us=now_us)))


async def clear_dict(request: web.Request) -> web.Response:
    """POST /api/v1/dicts/{id}/clear."""
    services, request_id = services_of(request), await request_id_of(request)
    return reply(Done(count=await dicts.clear(services, request_id, request.match_info["id"])))


ONE = V1 + "/dicts/{id}"
ROUTES = (
    Route(
        "POST",
        ONE + "/get",
        get_entry,
        "Read an entry of a dict",
        request=DictLookup,
        reply=DictFound,
        containers=own_object,
        role="viewer",
    ),
    Route(
        "POST",
        ONE + "/put",
        put_entries,
        "Set entries of a dict",
        request=DictPut,
        reply=Done,
        containers=own_object,
    ),
    Route(
        "POST",
        ONE + "/pop",
        pop_entry,
        "Take an entry out of a dict",
        request=DictPop,
        reply=DictFound,
        containers=own_object,
    ),
    Route(
        "POST",
        ONE + "/entries",
        scan_dict,
        "Read the entries of a dict in pages",
        request=DictScan,
        reply=DictPage,
        containers=own_object,
        role="viewer",
    ),
    Route(
        "GET",
        ONE + "/count",
        count_entries,
        "How many entries a dict has",
        reply=Done,
        containers=own_object,
    ),
    Route(
        "POST",
        ONE + "/clear",
        clear_dict,
        "Drop all entries of a dict",
        reply=Done,
        containers=own_object,
    ),
)
