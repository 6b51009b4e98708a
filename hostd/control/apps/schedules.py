"""Schedules as people see and change them. ``functions/schedules.py`` starts their runs."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date, timedelta
from typing import Final

from hostd.clock import Clock
from hostd.control.objects.repeats import repeatable
from hostd.errors import Error, InvalidError, NotFoundError
from hostd.functions import Scheduler, calendar
from hostd.functions.schedules import Schedules
from hostd.ids import CallId
from hostd.model import Schedule, ScheduleInfo
from hostd.model.schedules import Backfill, Health, QueuedBackfill, ScheduleDay, ScheduleRun
from hostd.store import Store
from hostd.store.pipelines.schedule_runs import QueueBackfill, RunRow
from hostd.store.schedules import PauseSchedule, ScheduleRow

ERRORS_MAX = 20
"""Of so many of a schedule's latest failures the error is looked up."""
RUNS_MAX: Final = 10_000
"""One backfill, and one page of the history, has at most this many due times."""
OVERLAPPING_RUNS: Final = 4
"""A backfill runs this many at once, by default, if the schedule lets its runs overlap."""
FAR_FUTURE_US: Final = 2**62


@dataclass(frozen=True)
class ScheduledFunctions:
    """Shows, pauses and runs the schedules of deployed functions and of jobs."""

    store: Store
    clock: Clock
    dispatcher: Scheduler
    schedules: Schedules

    def info_of(self, row: ScheduleRow, health: Mapping[str, Health]) -> ScheduleInfo:
        """Describe a schedule. ``health`` has the states of the schedules that are not ok."""
        return ScheduleInfo(
            id=row.function_id,
            function=row.function,
            app_id=row.app_id,
            environment=row.environment,
            schedule=row.schedule,
            is_paused=row.is_paused,
            next_at_us=None if row.is_paused else self.schedules.next_us(row),
            last_call_id=row.last_call_id,
            state=health.get(row.function_id, "ok"),
            owner=row.owner,
        )

    async def history(
        self, row: ScheduleRow, first: str, last: str, limit: int
    ) -> list[ScheduleRun]:
        """Return the latest due times of a range, newest first. An empty end leaves it open."""
        first_us = calendar.parse_range_end(row.schedule, first) if first else 0
        last_us = FAR_FUTURE_US
        if last:
            last_us = calendar.parse_range_end(row.schedule, last, is_last=True)
        runs = await self.store.schedule_runs.between(
            row.function_id, first_us, last_us, limit=limit
        )
        failed = [each for each in runs if each.state in ("failed", "cancelled") and each.run_id]
        errors = {each.due_at_us: await self.error_of(row, each) for each in failed[:ERRORS_MAX]}
        return [
            ScheduleRun(
                id=each.run_id or "",
                due_at_us=each.due_at_us,
                due=calendar.local_time(row.schedule, each.due_at_us).isoformat(),
                at_us=each.at_us,
                state=each.state,
                cause=each.cause,
                attempts=each.attempts,
                reason=errors.get(each.due_at_us, each.reason),
            )
            for each in runs
        ]

    async def days_of(self, row: ScheduleRow, month: str) -> list[ScheduleDay]:
        """Count the due times of each day of a month, such as ``2027-01``, by their states."""
        month = month or f"{calendar.local_time(row.schedule, self.clock.wall_us()):%Y-%m}"
        try:
            first = date.fromisoformat(f"{month}-01")
        except ValueError:
            raise InvalidError(f"month is {month[:40]!r}, expected one like 2027-01") from None
        days = []
        for offset in range(31):
            if (day := first + timedelta(offset)).month != first.month:
                break
            counts = await self.store.schedule_runs.counts(
                row.function_id,
                calendar.parse_range_end(row.schedule, str(day)),
                calendar.parse_range_end(row.schedule, str(day), is_last=True),
            )
            days.append(ScheduleDay(date=str(day), counts=counts))
        return days

    async def error_of(self, row: ScheduleRow, run: RunRow) -> str:
        """Return the first line of a run's error. It is empty if only an absent host knows it."""
        if run.run_id is None or run.reason:
            return run.reason
        if row.is_of_job:
            job = await self.store.jobs.get(run.run_id)
            return job.status.reason if job is not None else ""
        try:
            call = await self.store.calls.find(run.run_id)
            problem = call.problem or (await self.dispatcher.call(call.id)).error or {}
        except Error:
            return ""
        return str(problem.get("detail", "")).partition("\n")[0][:500]

    async def set_paused(self, function_id: str, *, is_paused: bool) -> ScheduleRow:
        """Pause or resume a schedule."""
        row, now_us = await find(self.store, function_id), self.clock.wall_us()
        await self.schedules.record_due(row, now_us)
        await self.store.propose(
            PauseSchedule(at_us=now_us, function_id=row.function_id, is_paused=is_paused)
        )
        self.schedules.look()
        return await find(self.store, function_id)

    @repeatable
    async def run_now(self, request_id: str, function_id: str) -> CallId:
        """Call a scheduled function at once, or queue a run of a scheduled job."""
        return await self.schedules.run_now(await find(self.store, function_id), request_id)

    @repeatable
    async def backfill(self, request_id: str, function_id: str, wanted: Backfill) -> QueuedBackfill:
        """Queue a run for each due time of a range. A time that has an open run keeps that one."""
        row, now_us = await find(self.store, function_id), self.clock.wall_us()
        await self.schedules.record_due(row, now_us)
        chosen = await self._choose(row, wanted, now_us)
        times = sorted(chosen)
        default = OVERLAPPING_RUNS if row.schedule.overlap == "allow" else 1
        answer = QueuedBackfill(
            due_at_us=times,
            at_us=[
                run.at_us
                if (run := chosen[each]) and run.state in ("waiting", "running")
                else now_us
                for each in times
            ],
            parallel=wanted.parallel or default,
            passes_due_time=row.is_of_job or bool(row.schedule.due_parameter),
        )
        command = QueueBackfill(
            at_us=now_us,
            function_id=row.function_id,
            due_at_us=tuple(times),
            parallel=answer.parallel,
        )
        await self.store.propose_once(command, request_id, answer)
        self.schedules.look()
        return answer

    async def _choose(
        self, row: ScheduleRow, wanted: Backfill, now_us: int
    ) -> dict[int, RunRow | None]:
        """Return the due times that a backfill runs, each with its row if it has one.

        Since its creation, a schedule's due times are the recorded ones, whichever expression it
        had then. Before that, they are those of today's expression.
        """
        schedule, runs = row.schedule, self.store.schedule_runs
        first_us = calendar.parse_range_end(schedule, wanted.first) if wanted.first else 0
        last_us = now_us
        if wanted.last:
            last_us = min(calendar.parse_range_end(schedule, wanted.last, is_last=True), now_us)
        if first_us > last_us:
            why = "in the future" if first_us > now_us else f"after its end, {wanted.last}"
            raise InvalidError(f"the range begins at {wanted.first}, which is {why}")
        # A run that was started by hand is no due time, and is repeated only if it is named.
        is_one_moment = last_us - first_us < 1_000_000
        read = runs.unsuccessful if wanted.skip_succeeded else runs.between
        recorded = await read(row.function_id, first_us, last_us, limit=RUNS_MAX + 1)
        chosen: dict[int, RunRow | None] = {
            each.due_at_us: each for each in recorded if not each.is_extra or is_one_moment
        }
        earlier: list[int] = []
        if wanted.first:
            until_us = min(last_us, row.created_us)
            earlier = await asyncio.to_thread(
                calendar.due_times,
                schedule,
                anchor_us=row.anchor_us,
                after_us=first_us - 1,
                last_us=until_us,
                limit=RUNS_MAX + 1,
            )
            known = await runs.between(row.function_id, first_us, until_us, limit=2 * RUNS_MAX)
            chosen |= dict.fromkeys(_without_rows(schedule, earlier, known))
        if max(len(recorded), len(earlier), len(chosen)) > RUNS_MAX:
            raise InvalidError(
                f"the range has more than {RUNS_MAX:,} due times of {row.function}",
                hint="run it in several parts",
            )
        if not chosen and not wanted.skip_succeeded:
            raise InvalidError(
                f"{row.function} was not due in that range",
                hint=f"its times are in {schedule.timezone}, and a date means the whole day",
            )
        return chosen


def _without_rows(schedule: Schedule, times: list[int], known: list[RunRow]) -> list[int]:
    """Return those of some computed due times that the known rows do not cover.

    A row at any other time comes from an earlier expression, and stands for its whole day.
    """
    recorded = {each.due_at_us for each in known if not each.is_extra}
    days = {calendar.local_time(schedule, each).date() for each in recorded.difference(times)}
    return [
        each
        for each in times
        if each not in recorded and calendar.local_time(schedule, each).date() not in days
    ]


async def find(store: Store, function_id: str) -> ScheduleRow:
    """Return the schedule of a function, or of a job or its replacement; NotFoundError."""
    if (row := await store.schedules.get(await store.schedules.successor(function_id))) is None:
        raise NotFoundError(
            f"{function_id} has no schedule", hint="hostctl schedule list shows all"
        )
    return row
