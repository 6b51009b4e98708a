"""Notifies the people of a function or schedule when it begins to fail, and when it recovers.

The replicated state knows what was last reported, so a new leader repeats no message.
"""

from __future__ import annotations

import asyncio
import shlex
from dataclasses import dataclass, field
from typing import Final, Literal

from hostd.clock import Clock, scaled
from hostd.control.apps.problems import AppProblems
from hostd.control.apps.schedules import FAR_FUTURE_US, RUNS_MAX
from hostd.control.notify.notify_targets import targets_for
from hostd.errors import Error
from hostd.functions import Scheduler
from hostd.ids import AppId, FunctionId, new_id
from hostd.log import get_logger
from hostd.model import EventInfo
from hostd.model.problems import AppProblem
from hostd.model.sharing import LAB
from hostd.store import History, Store
from hostd.store.notifications import Event
from hostd.store.pipelines.reported_problems import ReportProblem
from hostd.store.schedules import ScheduleRow

log = get_logger(__name__)

LOOK_S = scaled(5.0)
RELEARN_US: Final = 10 * 60 * 1_000_000
"""A new leader knows of no crashes, and has this long to find a reported crash loop again."""


@dataclass
class _Term:
    """What one leader has seen."""

    began_us: int
    seen: dict[str, AppProblem] = field(default_factory=dict)
    """The last problem of each function or schedule that is reported as failing."""


@dataclass(frozen=True)
class ProblemAlerts:
    """Turns the beginnings and the ends of problems into notifications."""

    store: Store
    clock: Clock
    history: History
    dispatcher: Scheduler
    problems: AppProblems

    async def alert_owners(self) -> None:
        """Report the problems of schedules, and of apps that outlive their clients, for ever."""
        term = _Term(self.clock.monotonic_us())
        while True:
            await asyncio.sleep(LOOK_S)
            try:
                await self._report_changes(term)
            except Error as error:
                log.warning("problems of apps are not told yet", why=str(error))

    async def _report_changes(self, term: _Term) -> None:
        reported = await self.store.reported_problems.ids()
        schedules = {row.function_id: row for row in await self.store.schedules.all()}
        failing = {each.id: each for each in reversed(await self.problems.list_problems())}
        for row in schedules.values():
            # A later run may have succeeded since the last look, as it does after an outage.
            if row.unreported_us is not None and row.function_id not in reported | failing.keys():
                due_us = row.unreported_us
                runs = await self.store.schedule_runs.between(
                    row.function_id, due_us, due_us, limit=1
                )
                if runs and runs[0].setback:
                    failing[row.function_id] = await self.problems.of_setbacks(row, runs)
        for problem in failing.values():
            is_lasting = problem.id in schedules or await self.store.apps.get(AppId(problem.app_id))
            if is_lasting:
                term.seen[problem.id] = problem
                if problem.id not in reported:
                    await self._report(problem, "failed", problem.text)
        for each in reported - failing.keys():
            await self._report_recovery(term, FunctionId(each), schedules.get(FunctionId(each)))

    async def _report_recovery(self, term: _Term, key: FunctionId, row: ScheduleRow | None) -> None:
        """Report the end of a problem. If its function or schedule is gone, nobody is notified."""
        problem = term.seen.get(key)
        if self.dispatcher.crashes_of(key):
            return  # Its latest container has lasted for a while, but has answered nothing yet.
        if row is not None:
            if await self._awaits_outcome(row, problem):
                return
            problem = AppProblem(
                id=key,
                kind="schedule",
                app_id=row.app_id,
                function=row.function,
                owner=row.owner,
                text="",
                at_us=0,
                see="",
            )
            await self._report(problem, "recovered", await self._what_is_left(row))
        elif (
            problem is not None
            and problem.kind == "crash_loop"
            and self.dispatcher.function_name(key)
        ):
            await self._report(problem, "recovered", "its containers no longer crash")
        elif problem is not None or self.clock.monotonic_us() > term.began_us + RELEARN_US:
            at_us = self.clock.wall_us()
            await self.store.propose(ReportProblem(at_us=at_us, id=key, is_failing=False))
        term.seen.pop(key, None)

    async def _awaits_outcome(self, row: ScheduleRow, problem: AppProblem | None) -> bool:
        """Return whether the run that could not start is still open, so that its outcome decides.

        A new leader does not know the problem, and takes any old run that is open for that one.
        """
        running = await self.store.schedule_runs.running(row.function_id)
        before_us = self.clock.wall_us() if problem is None else problem.at_us
        return any(row.succeeded_us < each.at_us <= before_us for each in running)

    async def _what_is_left(self, row: ScheduleRow) -> str:
        runs = await self.store.schedule_runs.unsuccessful(
            row.function_id, 0, FAR_FUTURE_US, limit=RUNS_MAX
        )
        if not (count := sum(bool(each.setback) for each in runs)):
            return "its schedule is ok again"
        times = "1 due time has" if count == 1 else f"{count:,} due times have"
        command = f"hostctl schedule run {shlex.quote(row.function)} --skip-succeeded"
        return (
            f"its schedule is ok again, but {times} no successful run; {command} makes up for that"
        )

    async def _report(
        self, problem: AppProblem, event: Literal["failed", "recovered"], reason: str
    ) -> None:
        at_us = self.clock.wall_us()
        job = await self.store.jobs.get(problem.id)
        subject_id = problem.app_id if job is None else job.id
        messages = []
        for name in [problem.owner, *self._team_of(subject_id, problem.owner)]:
            own_texts = job.program.notify if job is not None and name == problem.owner else ()
            if job is not None and name == problem.owner and await self._is_job_reported(problem):
                continue
            message = Event(
                event=event,
                job_id=subject_id,
                name=problem.function,
                owner=name,
                reason=reason,
                exit_status=None,
                at_us=at_us,
                subject="function" if job is None else "job",
            )
            default = await self.store.notifications.default_of(name)
            messages += [(each.text, message) for each in targets_for(event, own_texts, default)]
        is_failing = event == "failed"
        command = ReportProblem(
            at_us=at_us, id=problem.id, is_failing=is_failing, messages=tuple(messages)
        )
        if await self.store.propose(command):
            state = "has recovered"
            if is_failing:
                state = "is late" if problem.kind == "late" else "keeps failing"
            self.history.record_event(
                EventInfo(
                    id=new_id("ev"),
                    at_us=at_us,
                    actor="hostd",
                    action="Report a function that fails",
                    text=f"found that {problem.function} {state}",
                    target=subject_id,
                    outcome="done",
                    request="",
                )
            )

    async def _is_job_reported(self, problem: AppProblem) -> bool:
        """Return whether the problem is a failed job, of which its owner is notified anyway."""
        run = await self.store.jobs.get(problem.see)
        return run is not None and run.status.state == "failed"

    def _team_of(self, subject_id: str, owner: str) -> list[str]:
        """Return everybody who may change an app or a job by name or group, except its owner."""
        grants = self.store.grants
        team = {
            name
            for each in grants.of(subject_id).values()
            if each.access == "change" and each.grantee != LAB
            for name in grants.members_of(each.grantee)
        }
        return sorted(team - {owner})
