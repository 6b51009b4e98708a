"""Routes for schedules."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import RequestId
from hostd.api.auth.unix_identity import author_of
from hostd.api.route import route
from hostd.api.routes.calls import number_of
from hostd.control.apps import schedules
from hostd.control.apps.problems import AppProblems
from hostd.control.apps.schedules import RUNS_MAX, ScheduledFunctions
from hostd.functions.schedules import Schedules
from hostd.model import ScheduleInfo
from hostd.model.schedules import Backfill, QueuedBackfill, ScheduleDay, ScheduleRun, StartedRun
from hostd.store import Store

RUNS_DEFAULT = 200


@route("GET /schedules", public=False)
async def list_schedules(
    store: Store, scheduled: ScheduledFunctions, app_problems: AppProblems
) -> list[ScheduleInfo]:
    """List the schedules of deployed functions and of jobs."""
    health = await app_problems.health()
    return [scheduled.info_of(row, health) for row in await store.schedules.all()]


@route(
    "GET /schedules/{id}/runs",
    public=False,
    rule=owner_rules.schedule_reader,
    query=(
        ("first", "the earliest date or time, in the schedule's time zone"),
        ("last", "the latest date or time"),
        ("limit", "how many, 10,000 at most"),
    ),
)
async def list_schedule_runs(
    store: Store, scheduled: ScheduledFunctions, request: web.Request, ref: str
) -> list[ScheduleRun]:
    """List the due times of a schedule with their outcomes, newest first."""
    first, last = request.query.get("first", ""), request.query.get("last", "")
    limit = number_of(request, "limit", RUNS_DEFAULT, RUNS_MAX)
    return await scheduled.history(await schedules.find(store, ref), first, last, limit)


@route(
    "GET /schedules/{id}/days",
    public=False,
    rule=owner_rules.schedule_reader,
    query=(("month", "such as 2027-01; by default the present one"),),
)
async def list_schedule_days(
    store: Store, scheduled: ScheduledFunctions, request: web.Request, ref: str
) -> list[ScheduleDay]:
    """Count the due times of each day of a month by their states."""
    return await scheduled.days_of(await schedules.find(store, ref), request.query.get("month", ""))


@route(
    "POST /schedules/{id}/pause",
    public=False,
    rule=owner_rules.schedule_changer,
    event="paused schedule {}",
)
async def pause(scheduled: ScheduledFunctions, app_problems: AppProblems, ref: str) -> ScheduleInfo:
    """Pause a schedule."""
    row = await scheduled.set_paused(ref, is_paused=True)
    return scheduled.info_of(row, await app_problems.health())


@route(
    "POST /schedules/{id}/resume",
    public=False,
    rule=owner_rules.schedule_changer,
    event="resumed schedule {}",
)
async def resume(
    scheduled: ScheduledFunctions, app_problems: AppProblems, ref: str
) -> ScheduleInfo:
    """Resume a schedule."""
    row = await scheduled.set_paused(ref, is_paused=False)
    return scheduled.info_of(row, await app_problems.health())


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


@route(
    "POST /schedules/{id}/backfill",
    public=False,
    status=201,
    request=Backfill,
    rule=owner_rules.schedule_changer,
    event="started a backfill of schedule {}",
)
async def backfill_schedule(
    scheduled: ScheduledFunctions, request_id: RequestId, ref: str, wanted: Backfill
) -> QueuedBackfill:
    """Run a range of a schedule's due times, a few at a time."""
    return await scheduled.backfill(request_id, ref, wanted)


@route(
    "POST /schedules/{id}/cancel",
    public=False,
    rule=owner_rules.schedule_changer,
    event="cancelled the runs of schedule {}",
)
async def cancel_schedule_runs(
    store: Store, engine: Schedules, request: web.Request, ref: str
) -> None:
    """Cancel the waiting and the running runs of a schedule, which itself goes on."""
    await engine.cancel_runs(await schedules.find(store, ref), author_of(request))
