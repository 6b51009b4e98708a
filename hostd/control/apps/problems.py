"""Finds the functions that crash in a loop, and the schedules that fail or are late."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal

from hostd.clock import Clock
from hostd.control.apps.schedules import ScheduledFunctions
from hostd.errors import Error
from hostd.functions import Scheduler, calendar
from hostd.ids import CallId
from hostd.model.problems import AppProblem
from hostd.model.schedules import Health
from hostd.store import Store
from hostd.store.pipelines.schedule_runs import SETBACKS_READ, RunRow
from hostd.store.schedules import ScheduleRow

START_WITHIN_US: Final = 3_600 * 1_000_000
"""A schedule is late if a run has not begun this long after it was due."""


@dataclass(frozen=True)
class AppProblems:
    """Finds what is wrong with the work that nobody watches. ``problem_alerts.py`` reports it."""

    store: Store
    clock: Clock
    dispatcher: Scheduler
    scheduled: ScheduledFunctions

    async def list_problems(self, app_id: str = "") -> list[AppProblem]:
        """Of one running app, or of all; the latest failure first."""
        found = [each for each in self.dispatcher.crash_loops() if app_id in ("", each.app_id)]
        runs = self.store.schedule_runs
        with_setbacks = await runs.schedules_with_setbacks()
        overdue = await runs.open_before(self.clock.wall_us() - START_WITHIN_US)
        for schedule_id in with_setbacks | {each for each, _ in overdue}:
            row = await self.store.schedules.get(schedule_id)
            if row is None or app_id not in ("", row.app_id):
                continue
            if setbacks := await runs.setbacks(schedule_id, since_us=row.succeeded_us):
                found.append(await self.of_setbacks(row, setbacks))
                continue
            for run_id in (run_id for each, run_id in overdue if each == schedule_id):
                if why := await self._why_waiting(row, run_id):
                    text = f"its scheduled {_noun(row)} has not started for over an hour: {why}"
                    found.append(_problem(row, "late", text, self.clock.wall_us(), run_id))
                    break
        return sorted(found, key=lambda each: -each.at_us)

    async def health(self) -> dict[str, Health]:
        """Return the state of each function and scheduled job that is not ok, by its id."""
        problems = sorted(await self.list_problems(), key=lambda each: each.health == "failing")
        return {each.id: each.health for each in problems}

    async def of_setbacks(self, row: ScheduleRow, setbacks: Sequence[RunRow]) -> AppProblem:
        """Describe a schedule's setbacks, of which the newest comes first."""
        last, counts = setbacks[0], Counter(each.setback for each in setbacks)
        verb = "failed" if last.setback == "failed" else f"was {last.setback}"
        why = await self.scheduled.error_of(row, last) if last.state == last.setback else ""
        text = f"its scheduled {_noun(row)} {verb}" + (why and f": {why}")
        due = calendar.local_time(row.schedule, last.due_at_us)
        text += f" (due {due:%Y-%m-%d %H:%M %Z}"
        if len(setbacks) > 1:
            total = ", ".join(f"{count:,} {state}" for state, count in counts.items())
            text += f"; {'at least' if len(setbacks) == SETBACKS_READ else 'in all'} {total}"
        running = await self.store.schedule_runs.running(row.function_id)
        see = last.run_id or next((each.run_id for each in running), None)
        kind: Literal["schedule", "late"] = "schedule" if counts["failed"] else "late"
        return _problem(row, kind, f"{text})", last.at_us, see)

    async def _why_waiting(self, row: ScheduleRow, run_id: CallId | None) -> str:
        """Return why a run has not begun, or nothing if it has begun or waits for its input."""
        if run_id is None:
            return "it waits for earlier runs, of a backfill or of an input"
        if row.is_of_job:
            job = await self.store.jobs.get(run_id)
            if job is None or job.status.started_at_us or not job.status.is_released:
                return ""
            return f"hostctl job show {run_id} says what it waits for"
        try:
            call = await self.dispatcher.call(run_id)
        except Error:
            return ""  # A new leader has not taken it up yet.
        return (call.why or "it waits for a container") if call.state == "queued" else ""


def _noun(row: ScheduleRow) -> str:
    return "job" if row.is_of_job else "call"


def _problem(
    row: ScheduleRow, kind: Literal["schedule", "late"], text: str, at_us: int, see: str | None
) -> AppProblem:
    return AppProblem(
        id=row.function_id,
        kind=kind,
        app_id=row.app_id,
        function=row.function,
        owner=row.owner,
        text=text,
        at_us=at_us,
        see=see or (row.function_id if row.is_of_job else row.app_id),
    )
