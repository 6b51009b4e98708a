"""Finds crash loops and failing schedules, and tells their owners: leader's work."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from itertools import takewhile

from hostd.clock import Clock, scaled
from hostd.control.apps.schedules import ScheduledFunctions
from hostd.control.notify.notify_targets import targets_for
from hostd.errors import Error
from hostd.functions import Scheduler
from hostd.ids import AppId, new_id
from hostd.log import get_logger
from hostd.model import EventInfo
from hostd.model.problems import AppProblem
from hostd.model.sharing import LAB
from hostd.store import History, Store
from hostd.store.alerts import RaiseAlert
from hostd.store.notifications import Event
from hostd.store.schedules import ScheduleRow

log = get_logger(__name__)

LOOK_S = scaled(5.0)
QUIET_US = 12 * 3_600 * 1_000_000
"""After an alert, the same problem of the same function is not told again for so long."""


@dataclass(frozen=True)
class AppProblems:
    """Finds what is wrong with deployed apps, and notifies their owners and teams."""

    store: Store
    clock: Clock
    history: History
    dispatcher: Scheduler
    scheduled: ScheduledFunctions

    async def list_problems(self, app_id: str = "") -> list[AppProblem]:
        """Of one running app, or of all; the latest failure first."""
        found = [each for each in self.dispatcher.crash_loops() if app_id in ("", each.app_id)]
        rows = [row for row in await self.store.schedules.failing() if app_id in ("", row.app_id)]
        found += filter(None, [await self._of_schedule(row) for row in rows])
        return sorted(found, key=lambda each: -each.at_us)

    async def _of_schedule(self, row: ScheduleRow) -> AppProblem | None:
        fires = await self.scheduled.fires_of(row.function_id)
        ended = (each for each in fires if each.state in ("succeeded", "failed"))
        failed = list(takewhile(lambda each: each.state == "failed", ended))
        if not failed:
            return None
        last, times = failed[0], f" {len(failed)} times in a row" if len(failed) > 1 else ""
        job = await self.store.jobs.get(row.function_id)
        what = "job" if job else "call"
        return AppProblem(
            id=row.function_id,
            kind="schedule",
            app_id=row.app_id,
            function=row.function,
            owner=job.owner if job else self.dispatcher.owner_of_app(row.app_id) or "",
            text=f"its scheduled {what} failed{times}" + (last.error and f": {last.error}"),
            at_us=last.at_us,
            see=last.id,
        )

    async def alert_owners(self) -> None:
        """Tell owners of the problems of apps that outlive their clients, until cancelled."""
        told: dict[str, int] = {}
        while True:
            await asyncio.sleep(LOOK_S)
            try:
                told = await self._alert(told)
            except Error as error:
                log.warning("problems of apps are not told yet", why=str(error))

    async def _alert(self, told: dict[str, int]) -> dict[str, int]:
        """``told`` has the time of the failure with which each problem was last proposed."""
        now: dict[str, int] = {}
        for problem in await self.list_problems():
            if await self.store.apps.get(AppId(problem.app_id)) is None:
                continue
            key = f"{problem.id} {problem.kind}"
            if key in told and problem.at_us < told[key] + QUIET_US:
                now[key] = told[key]
            else:
                await self._raise(key, problem)
                now[key] = problem.at_us
        return now

    async def _raise(self, key: str, problem: AppProblem) -> None:
        for name in self._team_of(problem):
            await self.store.propose(await self._alert_for(name, f"{key} {name}", problem))
        command = await self._alert_for(problem.owner, key, problem)
        if await self.store.propose(command):
            self.history.record_event(
                EventInfo(
                    id=new_id("ev"),
                    at_us=command.at_us,
                    actor="hostd",
                    action="Report a function that fails",
                    text=f"found that {problem.function} keeps failing",
                    target=problem.app_id,
                    outcome="done",
                    request="",
                )
            )

    def _team_of(self, problem: AppProblem) -> list[str]:
        """Return the people and the groups' members who may change the app, without its owner."""
        grants = self.store.grants
        team = {
            name
            for each in grants.of(problem.app_id).values()
            if each.access == "change" and each.grantee != LAB
            for name in grants.members_of(each.grantee)
        }
        return sorted(team - {problem.owner})

    async def _alert_for(self, name: str, key: str, problem: AppProblem) -> RaiseAlert:
        default = await self.store.notifications.default_of(name)
        event = Event(
            event="failed",
            job_id=problem.app_id,
            name=problem.function,
            owner=name,
            reason=problem.text,
            exit_status=None,
            at_us=problem.at_us,
            subject="function",
        )
        return RaiseAlert(
            at_us=self.clock.wall_us(),
            key=key,
            event=event,
            targets=tuple(each.text for each in targets_for("failed", (), default)),
            quiet_us=QUIET_US,
        )
