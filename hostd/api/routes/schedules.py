"""Routes for schedules."""

from __future__ import annotations

from aiohttp import web

from hostd.api.route import V1, Route, reply, reply_list
from hostd.api.services import services_of
from hostd.control.calls import find_call
from hostd.control.schedules import _info
from hostd.errors import NotFoundError
from hostd.ids import FunctionId
from hostd.model import CallInfo, FireInfo, ScheduleInfo
from hostd.store.schedules import PauseSchedule, ScheduleRow


async def _find(request: web.Request) -> ScheduleRow:
    function_id = request.match_info["id"]
    for row in await services_of(request).store.schedules.all():
        if row.function_id == function_id:
            return row
    raise NotFoundError(
        f"function {function_id} has no schedule", hint="hostctl schedule list shows all"
    )


async def list_schedules(request: web.Request) -> web.Response:
    """GET /api/v1/schedules."""
    services = services_of(request)
    return reply_list([_info(services, row) for row in await services.store.schedules.all()])


async def list_fires(request: web.Request) -> web.Response:
    """GET /api/v1/schedules/{id}/fires: newest first."""
    row = await _find(request)
    return reply_list(
        [
            FireInfo(
                id=each.call_id or "",
                due_at_us=each.due_at_us,
                at_us=each.at_us,
                outcome=each.outcome,
            )
            for each in await services_of(request).store.schedules.fires(row.function_id)
        ]
    )


async def _set_paused(request: web.Request, *, is_paused: bool) -> web.Response:
    services = services_of(request)
    await services.store.propose(
        PauseSchedule(
            at_us=services.clock.wall_us(),
            function_id=FunctionId(request.match_info["id"]),
            is_paused=is_paused,
        )
    )
    services.schedules.look()
    return reply(_info(services, await _find(request)))


async def pause(request: web.Request) -> web.Response:
    """POST /api/v1/schedules/{id}/pause."""
    return await _set_paused(request, is_paused=True)


async def resume(request: web.Request) -> web.Response:
    """POST /api/v1/schedules/{id}/resume."""
    return await _set_paused(request, is_paused=False)


async def run_now(request: web.Request) -> web.Response:
    """POST /api/v1/schedules/{id}/run."""
    services = services_of(request)
    row = await _find(request)
    call_id = await services.schedules.fire_now(row.function_id)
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
