"""Schedules as people see and change them; ``functions/schedules.py`` fires them."""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from hostd.clock import Clock
from hostd.control.apps.call_states import state_of
from hostd.control.objects.repeats import repeatable
from hostd.errors import Error, NotFoundError
from hostd.functions import Scheduler
from hostd.functions.schedules import Schedules
from hostd.ids import CallId, FunctionId
from hostd.model import FireInfo, ScheduleInfo
from hostd.store import Store
from hostd.store.calls import CallRow
from hostd.store.schedules import PauseSchedule, ScheduleRow

ERRORS_MAX = 20
"""Of so many of a schedule's latest failures the error is looked up."""


@dataclass(frozen=True)
class ScheduledFunctions:
    """Shows, pauses and fires the schedules of deployed functions."""

    store: Store
    clock: Clock
    dispatcher: Scheduler
    schedules: Schedules

    def info_of(self, row: ScheduleRow) -> ScheduleInfo:
        """A schedule as the API shows it."""
        return ScheduleInfo(
            id=row.function_id,
            function=row.function,
            app_id=row.app_id,
            environment=row.environment,
            schedule=row.schedule,
            is_paused=row.is_paused,
            next_at_us=None if row.is_paused else self.schedules.next_us(row),
            last_call_id=row.last_call_id,
            owner=row.owner,
        )

    async def list_all(self) -> list[ScheduleInfo]:
        """All schedules, by environment and name."""
        failing = {row.function_id for row in await self.store.schedules.failing()}
        return [
            replace(self.info_of(row), is_failing=row.function_id in failing)
            for row in await self.store.schedules.all()
        ]

    async def fires_of(self, function_id: str) -> list[FireInfo]:
        """The last times at which a schedule was due and what came of them, newest first."""
        fires = await self.store.schedules.fires(function_id)
        calls = await self.store.calls.known([each.call_id for each in fires if each.call_id])
        rows = await self.store.jobs.by_ids({e.call_id for e in fires if e.call_id} - calls.keys())
        jobs = {row.id: row.status for row in rows}
        found, errors_left = [], ERRORS_MAX
        for each in fires:
            fire = FireInfo(
                id=each.call_id or "",
                due_at_us=each.due_at_us,
                at_us=each.at_us,
                outcome=each.outcome,
            )
            if (call := calls.get(fire.id)) is not None:
                state = state_of(call)
                fire = replace(fire, state="running" if state == "open" else state)
                if state == "failed" and (errors_left := errors_left - 1) >= 0:
                    fire = replace(fire, error=await self._error_of(call))
            elif (job := jobs.get(fire.id)) is not None:
                fire = replace(
                    fire,
                    state=job.state if job.ended_at_us else "running",
                    error=job.reason if job.ended_at_us and job.state != "succeeded" else "",
                )
            found.append(fire)
        return found

    async def _error_of(self, call: CallRow) -> str:
        """Empty when only a host that is away knows it."""
        try:
            problem = call.problem or (await self.dispatcher.call(call.id)).error or {}
        except Error:
            return ""
        return str(problem.get("detail", "")).partition("\n")[0][:500]

    async def set_paused(self, function_id: str, *, is_paused: bool) -> ScheduleInfo:
        """Pause or resume a schedule."""
        at_us = self.clock.wall_us()
        await self.store.propose(
            PauseSchedule(at_us=at_us, function_id=FunctionId(function_id), is_paused=is_paused)
        )
        self.schedules.look()
        return self.info_of(await find(self.store, function_id))

    @repeatable
    async def run_now(self, request_id: str, function_id: str) -> CallId:
        """Call a scheduled function at once, or queue a run of a scheduled job."""
        row = await find(self.store, function_id)
        if row.is_of_job:
            return await self.schedules.start_job(row, self.clock.wall_us(), "by hand", request_id)
        return await self.schedules.fire_now(row.function_id, request_id)


async def find(store: Store, function_id: str) -> ScheduleRow:
    """The schedule of a function; NotFoundError."""
    for row in await store.schedules.all():
        if row.function_id == function_id:
            return row
    raise NotFoundError(
        f"function {function_id} has no schedule", hint="hostctl schedule list shows all"
    )
