"""What the leader has decided about jobs and not yet stored, and the commands that store it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass, field

from msgspec.structs import asdict

from hostd.errors import Error
from hostd.ids import ContainerId, HostId
from hostd.jobs.job import Job
from hostd.model.jobs import JobEvent, StopCause
from hostd.store.work.job_actions import ChangeJobsWithActions, JobAction, Revision
from hostd.store.work.jobs import AttemptEnd, ChangeJobs, NewAttempt, TaskStatus

ROWS_PER_COMMAND = 2_000


@dataclass(slots=True)
class Decisions:
    """Gathers while the command before is written."""

    jobs: dict[Job, None] = field(default_factory=dict)
    tasks: dict[tuple[str, int], TaskStatus] = field(default_factory=dict)
    attempts: list[NewAttempt] = field(default_factory=list)
    stops: list[tuple[ContainerId, StopCause, str]] = field(default_factory=list)
    ends: list[AttemptEnd] = field(default_factory=list)
    settled: list[ContainerId] = field(default_factory=list)
    notices: list[tuple[str, JobEvent, str]] = field(default_factory=list)
    actions: list[JobAction] = field(default_factory=list)
    revisions: list[Revision] = field(default_factory=list)
    hosts: set[HostId] = field(default_factory=set)
    """Whose agents must look."""
    done: asyncio.Event = field(default_factory=asyncio.Event)
    error: Error | None = None
    """Once it is ``done``: why it may not be stored."""

    def commands(self, epoch: int, at_us: int) -> Iterator[ChangeJobs]:
        """Mostly one. Of several, tasks go first: a leader that reads them works out the rest."""
        tasks = tuple((*key, task) for key, task in self.tasks.items())
        jobs = tuple((job.id, job.status) for job in self.jobs)
        notices, most = tuple(self.notices), ROWS_PER_COMMAND
        while len(tasks) > most:
            yield ChangeJobs(at_us=at_us, epoch=epoch, tasks=tasks[:most])
            tasks = tasks[most:]
        change = ChangeJobs(
            at_us=at_us,
            epoch=epoch,
            jobs=jobs[:most],
            tasks=tasks,
            attempts=tuple(self.attempts),
            stops=tuple(self.stops),
            ends=tuple(self.ends),
            settled=tuple(self.settled),
            notices=notices[:most],
        )
        if self.revisions or self.actions:
            change = ChangeJobsWithActions(
                **asdict(change), actions=tuple(self.actions), revisions=tuple(self.revisions)
            )
        yield change
        for at in range(most, max(len(jobs), len(notices)), most):
            part = slice(at, at + most)
            yield ChangeJobs(at_us=at_us, epoch=epoch, jobs=jobs[part], notices=notices[part])
