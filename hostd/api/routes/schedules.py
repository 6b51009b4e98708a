"""Routes for schedules."""

from __future__ import annotations

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import RequestId
from hostd.api.route import route
from hostd.control.apps import schedules
from hostd.control.apps.schedules import ScheduledFunctions
from hostd.model import FireInfo, ScheduleInfo
from hostd.model.schedules import StartedRun
from hostd.store import Store


@route("GET /schedules", public=False)
async def list_schedules(scheduled: ScheduledFunctions) -> list[ScheduleInfo]:
    """List the schedules of deployed functions."""
    return await scheduled.list_all()


@route("GET /schedules/{id}/fires", public=False, rule=owner_rules.schedule_reader)
async def list_fires(store: Store, scheduled: ScheduledFunctions, ref: str) -> list[FireInfo]:
    """The last times at which a schedule was due.

    The newest time comes first.
    """
    row = await schedules.find(store, ref)
    return await scheduled.fires_of(row.function_id)


@route(
    "POST /schedules/{id}/pause",
    public=False,
    rule=owner_rules.schedule_changer,
    event="paused schedule {}",
)
async def pause(scheduled: ScheduledFunctions, ref: str) -> ScheduleInfo:
    """Pause a schedule."""
    return await scheduled.set_paused(ref, is_paused=True)


@route(
    "POST /schedules/{id}/resume",
    public=False,
    rule=owner_rules.schedule_changer,
    event="resumed schedule {}",
)
async def resume(scheduled: ScheduledFunctions, ref: str) -> ScheduleInfo:
    """Resume a schedule."""
    return await scheduled.set_paused(ref, is_paused=False)


@route(
    "POST /schedules/{id}/run",
    public=False,
    status=201,
    rule=owner_rules.schedule_changer,
    event="ran schedule {} by hand",
)
async def run_now(
    store: Store, scheduled: ScheduledFunctions, request_id: RequestId, ref: str
) -> StartedRun:
    """Call a scheduled function now, or queue a run of a scheduled job."""
    is_of_job = (await schedules.find(store, ref)).is_of_job
    run_id = await scheduled.run_now(request_id, ref)
    return StartedRun(id=run_id, kind="job" if is_of_job else "call")
