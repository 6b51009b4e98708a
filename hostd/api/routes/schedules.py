"""Routes for schedules."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import request_id_of
from hostd.api.route import route
from hostd.control.apps import schedules
from hostd.control.apps.calls import find_call
from hostd.control.services import Services
from hostd.model import CallInfo, FireInfo, ScheduleInfo


@route("GET /schedules")
async def list_schedules(services: Services) -> list[ScheduleInfo]:
    """List the schedules of deployed functions."""
    return await schedules.list_all(services)


@route("GET /schedules/{id}/fires")
async def list_fires(services: Services, ref: str) -> list[FireInfo]:
    """The last times at which a schedule was due.

    Newest first.
    """
    row = await schedules.find(services, ref)
    return await schedules.fires_of(services, row.function_id)


@route("POST /schedules/{id}/pause", rule=owner_rules.schedule_owner, event="paused schedule {}")
async def pause(services: Services, ref: str) -> ScheduleInfo:
    """Pause a schedule."""
    return await schedules.set_paused(services, ref, is_paused=True)


@route("POST /schedules/{id}/resume", rule=owner_rules.schedule_owner, event="resumed schedule {}")
async def resume(services: Services, ref: str) -> ScheduleInfo:
    """Resume a schedule."""
    return await schedules.set_paused(services, ref, is_paused=False)


@route(
    "POST /schedules/{id}/run",
    status=201,
    rule=owner_rules.schedule_owner,
    event="ran schedule {} by hand",
)
async def run_now(services: Services, request: web.Request, ref: str) -> CallInfo:
    """Call a scheduled function now."""
    request_id = await request_id_of(request)
    call_id = await schedules.run_now(services, request_id, ref)
    return await find_call(services, call_id)
