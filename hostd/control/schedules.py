"""Schedules as people see and change them; ``functions/schedules.py`` fires them."""

from __future__ import annotations

from hostd.control.repeats import repeatable
from hostd.control.services import Services
from hostd.errors import NotFoundError
from hostd.ids import CallId, FunctionId
from hostd.model import ScheduleInfo
from hostd.store.schedules import PauseSchedule, ScheduleRow


def info_of(services: Services, row: ScheduleRow) -> ScheduleInfo:
    """A schedule as the API shows it."""
    return ScheduleInfo(
        id=row.function_id,
        function=row.function,
        app_id=row.app_id,
        environment=row.environment,
        schedule=row.schedule,
        is_paused=row.is_paused,
        next_at_us=None if row.is_paused else services.schedules.next_us(row),
        last_call_id=row.last_call_id,
    )


async def find(services: Services, function_id: str) -> ScheduleRow:
    """The schedule of a function; NotFoundError."""
    for row in await services.store.schedules.all():
        if row.function_id == function_id:
            return row
    raise NotFoundError(
        f"function {function_id} has no schedule", hint="hostctl schedule list shows all"
    )


async def set_paused(services: Services, function_id: str, *, is_paused: bool) -> ScheduleInfo:
    """Pause or resume a schedule."""
    at_us = services.clock.wall_us()
    await services.store.propose(
        PauseSchedule(at_us=at_us, function_id=FunctionId(function_id), is_paused=is_paused)
    )
    services.schedules.look()
    return info_of(services, await find(services, function_id))


@repeatable
async def run_now(services: Services, request_id: str, function_id: str) -> CallId:
    """Call a scheduled function at once."""
    row = await find(services, function_id)
    return await services.schedules.fire_now(row.function_id, request_id)
