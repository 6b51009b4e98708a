"""Routes for schedules."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import request_id_of
from hostd.api.route import V1, Route, reply, reply_list
from hostd.api.services import services_of
from hostd.control.apps import schedules
from hostd.control.apps.calls import find_call
from hostd.model import CallInfo, FireInfo, ScheduleInfo


async def list_schedules(request: web.Request) -> web.Response:
    """GET /api/v1/schedules."""
    return reply_list(await schedules.list_all(services_of(request)))


async def list_fires(request: web.Request) -> web.Response:
    """GET /api/v1/schedules/{id}/fires: newest first."""
    row = await schedules.find(services_of(request), request.match_info["id"])
    return reply_list(await schedules.fires_of(services_of(request), row.function_id))


async def pause(request: web.Request) -> web.Response:
    """POST /api/v1/schedules/{id}/pause."""
    return reply(
        await schedules.set_paused(services_of(request), request.match_info["id"], is_paused=True)
    )


async def resume(request: web.Request) -> web.Response:
    """POST /api/v1/schedules/{id}/resume."""
    return reply(
        await schedules.set_paused(services_of(request), request.match_info["id"], is_paused=False)
    )


async def run_now(request: web.Request) -> web.Response:
    """POST /api/v1/schedules/{id}/run."""
    services, request_id = services_of(request), await request_id_of(request)
    call_id = await schedules.run_now(services, request_id, request.match_info["id"])
    return reply(await find_call(services, call_id), status=201)


ROUTES = (
    Route(
        "GET",
        V1 + "/schedules",
        list_schedules,
        "List the schedules of deployed functions",
        reply=ScheduleInfo,
        many=True,
    ),
    Route(
        "GET",
        V1 + "/schedules/{id}/fires",
        list_fires,
        "The last times at which a schedule was due",
        reply=FireInfo,
        many=True,
    ),
    Route("POST", V1 + "/schedules/{id}/pause", pause, "Pause a schedule", reply=ScheduleInfo),
    Route("POST", V1 + "/schedules/{id}/resume", resume, "Resume a schedule", reply=ScheduleInfo),
    Route(
        "POST", V1 + "/schedules/{id}/run", run_now, "Call a scheduled function now", reply=CallInfo
    ),
)
