"""Routes for the entries of dicts."""

from __future__ import annotations

import msgspec
from aiohttp import web

from hostd.api.auth.border import own_object
from hostd.api.route import V1, Route, body_of, reply
from hostd.api.services import services_of
from hostd.control.objects import required
from hostd.control.values import stored_values
from hostd.model import (
    DictFound,
    DictLookup,
    DictPage,
    DictPop,
    DictPut,
    DictScan,
    Done,
    Value,
)
from hostd.store import ClearDict, NoteEntryRead, PopEntry, PutEntries
from hostd.store.dicts import NOTED_US


async def get_entry(request: web.Request) -> web.Response:
    """POST /api/v1/dicts/{id}/get."""
    services = services_of(request)
    wanted = await body_of(request, DictLookup)
    dict_id, now_us = request.match_info["id"], services.clock.wall_us()
    found = await services.store.dicts.entry(dict_id, wanted.key, now_us=now_us)
    if found is None:
        await required(services, dict_id, "dict")
        return reply(DictFound(value=None))
    if found.used_at_us < now_us - NOTED_US:
        note = NoteEntryRead(at_us=now_us, dict_id=dict_id, key=wanted.key)
        await services.store.propose(note)
    return reply(DictFound(value=found.value))


async def put_entries(request: web.Request) -> web.Response:
    """POST /api/v1/dicts/{id}/put."""
    services = services_of(request)
    wanted = await body_of(request, DictPut)
    values = await stored_values(services, [entry.value for entry in wanted.entries])
    command = PutEntries(
        at_us=services.clock.wall_us(),
        dict_id=request.match_info["id"],
        entries=tuple(
            msgspec.structs.replace(entry, value=value)
            for entry, value in zip(wanted.entries, values, strict=True)
        ),
        only_absent=wanted.only_absent,
        request_id=wanted.request_id,
    )
    written = await services.store.propose(command)
    assert isinstance(written, int), written
    return reply(Done(count=written))


async def pop_entry(request: web.Request) -> web.Response:
    """POST /api/v1/dicts/{id}/pop."""
    services = services_of(request)
    wanted = await body_of(request, DictPop)
    command = PopEntry(
        at_us=services.clock.wall_us(),
        dict_id=request.match_info["id"],
        key=wanted.key,
        request_id=wanted.request_id,
    )
    value = await services.store.propose(command)
    assert value is None or isinstance(value, Value), value
    return reply(DictFound(value=value))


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
    services = services_of(request)
    command = ClearDict(at_us=services.clock.wall_us(), dict_id=request.match_info["id"])
    dropped = await services.store.propose(command)
    assert isinstance(dropped, int), dropped
    return reply(Done(count=dropped))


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
