"""Notifies owners of runs that will miss their limit or have stopped stepping: the leader's work.

So are the owners of jobs that are stuck with the model that they call.

These are guesses, so nothing is ended. The state knows what was sent, and a new leader repeats
none.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from hostd.clock import Clock, scaled
from hostd.config import Config
from hostd.control.jobs.job_pace import killed_text, late_text, quiet_text, task_paces
from hostd.control.notify.notify_targets import targets_for
from hostd.errors import Error
from hostd.ids import ContainerId, HostId
from hostd.jobs.controller import JobController
from hostd.jobs.job import Job
from hostd.jobs.open_jobs import Running
from hostd.log import get_logger
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.store import Store
from hostd.store.alerts import KEPT_US, RaiseAlert
from hostd.store.notifications import Event
from hostd.store.work.job_records import JobAttemptRow

log = get_logger(__name__)

CHECK_EVERY_S: Final = scaled(5.0)
WARM_UP_S_MAX: Final = 600.0
WARM_UP_SHARE: Final = 0.03
"""Caches are cold at first, so no run is reported as late within this share of its limit."""


class _Finding(NamedTuple):
    key: str
    event: Literal["late", "stuck"]
    attempt: JobAttemptRow
    text: str


@dataclass
class PaceAlerts:
    """Raises an alert for what two checks in a row have found."""

    config: Config
    store: Store
    clock: Clock
    monitor: HostMonitor
    allocator: Allocator
    job_controller: JobController
    note_in_log: Callable[[HostId, str, str], Awaitable[None]]
    _found_before: set[str] = field(default_factory=set)
    _raised: set[str] = field(default_factory=set)

    async def run(self) -> None:
        """Check until cancelled."""
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            try:
                await self.check()
            except Error as error:
                log.warning("an alert about a job's pace has failed", why=str(error))

    async def check(self) -> None:
        """Raise the alerts that are due."""
        jobs = self.job_controller.current
        if jobs is None:
            return
        by_job: dict[Job, list[Running]] = {}
        for running in jobs.running.values():
            by_job.setdefault(running.job, []).append(running)
        found = [each for job, own in by_job.items() for each in self._findings(job, own)]
        for container_id, wait in self.allocator.model_waits().items():
            if wait.is_stuck and (caller := jobs.running.get(ContainerId(container_id))):
                key = f"model {caller.job.id} {caller.row.number}"
                found.append(_Finding(key, "stuck", caller.row, wait.text))
        due = self._found_before - self._raised
        self._found_before = {each.key for each in found}
        self._raised &= self._found_before
        for each in found:
            if each.key in due:
                await self._raise(each)
                self._raised.add(each.key)

    def _findings(self, job: Job, running: list[Running]) -> Iterator[_Finding]:
        """A sweep gives one message for each limit, and one for each round of attempts."""
        limits = self.config.limits
        is_array = bool(job.terms.array)
        paces = task_paces(running, self.monitor.reports, self.clock.wall_us())
        warm = (e for e in paces if e.run_s >= min(WARM_UP_SHARE * e.limit_s, WARM_UP_S_MAX))
        if late := [each for each in warm if each.is_late]:
            text = late_text(late, job.id, limits, is_array=is_array)
            yield _Finding(f"late {job.id} {late[0].limit_s}", "late", late[0].row, text)
        if quiet := [each for each in paces if each.quiet_s >= limits.job_stall_s]:
            row = quiet[0].row
            ref = f"{job.id}_{row.position}" if is_array else job.id
            parts = (
                quiet_text(quiet, limits, is_array=is_array),
                killed_text(quiet, is_array=is_array),
                f"hostctl explain --stacks {ref} shows where it is",
            )
            text = "; ".join(filter(None, parts))
            yield _Finding(f"stuck {job.id} {row.number}", "stuck", row, text)

    async def _raise(self, finding: _Finding) -> None:
        key, name, attempt, text = finding
        if (job := await self.store.jobs.get(attempt.job_id)) is None:
            return
        default = await self.store.notifications.default_of(job.owner)
        now_us = self.clock.wall_us()
        alert = RaiseAlert(
            at_us=now_us,
            key=key,
            event=Event(name, job.id, job.name, job.owner, text, None, now_us),
            targets=tuple(each.text for each in targets_for(name, job.program.notify, default)),
            quiet_us=KEPT_US,
        )
        if await self.store.propose(alert):
            await self.note_in_log(attempt.host_id, attempt.container_id, text)
