"""The leader's loop for jobs: feeds ``OpenJobs`` from the store, and stores what that decides.

When a write fails, memory may be ahead of the state. The loop then drops it and reads everything
again under a new epoch, exactly as a new leader does.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Sequence
from itertools import count

from hostd.agent.wakeups import Wakeups
from hostd.allocations.lost_hosts import HostState
from hostd.clock import Clock, retention_time_us
from hostd.errors import ConnectionError, Error, NotFoundError
from hostd.ids import HostId
from hostd.jobs.decisions import Decisions
from hostd.jobs.job import Job
from hostd.jobs.open_jobs import OpenJobs
from hostd.log import get_logger
from hostd.model.allocations import ExitedAttempt
from hostd.scheduler.loop import Allocator
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow, JobRow, TaskRow
from hostd.store.work.jobs import ExpireJobs, LeadJobs

log = get_logger(__name__)

READ_AT_ONCE = 500
READY_TIMEOUT_S = 30.0
TICK_S = 0.25
SAVES_EVERY_TICKS = 120
EXPIRE_EVERY_S = 3_600.0
AGAIN_S = 1.0
DAY_US = 86_400 * 1_000_000


class JobController:
    """Runs on every host, and works while that leads."""

    def __init__(
        self,
        *,
        store: Store,
        allocator: Allocator,
        wakeups: Wakeups,
        clock: Clock,
        host: Callable[[HostId], HostState],
        refused: Callable[[HostId], None],
        kept_days: Callable[[], Awaitable[int | None]],
    ) -> None:
        """``refused`` keeps work off a host until its next report."""
        self._refused = refused
        self._store = store
        self._allocator = allocator
        self._wakeups = wakeups
        self._clock = clock
        self.host = host
        """Returns a host as attempts see it."""
        self._kept_days = kept_days
        self.current: OpenJobs | None = None
        """None: this host does not lead, or has not read them yet."""
        self.has_due_inputs = asyncio.Event()
        """Is set when ``OpenJobs.due_inputs`` has a job."""
        self.has_due_images = asyncio.Event()
        """The same for ``OpenJobs.due_images``."""
        self._is_ready = asyncio.Event()
        self._has_decisions = asyncio.Event()
        self._reading = asyncio.Lock()
        """Held from a read of jobs until they are in memory."""
        self._seen = 0
        """The number of the last job that was read."""
        self._failure: Error | None = None
        self._writing: Decisions | None = None
        self._watchers: dict[str, set[asyncio.Event]] = {}
        self._exited: dict[HostId, Sequence[ExitedAttempt]] = {}
        """The hosts' latest reports name these. A new leader has them before it reads jobs."""

    def note_exited(self, host_id: HostId, attempts: Sequence[ExitedAttempt]) -> None:
        """Take a host's list of the attempts whose processes have ended."""
        self._exited.pop(host_id, None)
        if attempts:
            self._exited[host_id] = attempts
        if self.current is not None:
            for each in attempts:
                self.current.note_exit(host_id, each)

    # --- for the API -----------------------------------------------------------------------------

    async def ready(self) -> OpenJobs:
        """The open jobs; to be used until the next await.

        Raises:
            ConnectionError: they cannot be read now.
        """
        with contextlib.suppress(builtins.TimeoutError):
            async with asyncio.timeout(AGAIN_S * 3 if self._failure else READY_TIMEOUT_S):
                while self.current is None:
                    await self._is_ready.wait()
        if self.current is None:
            raise self._failure or ConnectionError("the leader has not read the jobs yet")
        return self.current

    async def catch_up(self) -> OpenJobs:
        """The same, with every job that the store has."""
        while True:
            jobs = await self.ready()
            await self._read_new(jobs, {})
            if jobs is self.current:
                self._allocator.flush()
                return jobs

    @contextlib.asynccontextmanager
    async def changing(self, row: JobRow) -> AsyncIterator[tuple[OpenJobs, Job, dict[str, Job]]]:
        """For a block without awaits: a job, open or ended, and the targets for ``OpenJobs.add``.

        The block ends when the store has what was decided in it.
        """
        jobs = await self.catch_up()
        async with self._reading:
            self._seen = max(self._seen, row.number)
            ended = await self._load(
                lambda: jobs.dependencies.unknown(row.dependency) | ({row.id} - jobs.jobs.keys())
            )
            if (job := jobs.jobs.get(row.id) or ended.get(row.id)) is None:
                raise NotFoundError(f"job {row.id} has just been deleted")
            if jobs is not self.current:
                raise ConnectionError("the leader of the jobs has changed")
            yield jobs, job, ended
        await self.written()

    async def written(self) -> None:
        """Return when the store has all that was decided so far; raises why it may not."""
        if self.current is None:
            raise self._failure or ConnectionError("the leader of the jobs has changed")
        self._allocator.flush()
        decisions = self.current.decisions
        self._has_decisions.set()
        await decisions.done.wait()
        if decisions.error is not None:
            raise decisions.error

    @contextlib.contextmanager
    def watch(self, job_ids: Collection[str]) -> Iterator[asyncio.Event]:
        """An event that is set whenever the store has news of one of these jobs."""
        event = asyncio.Event()
        for each in job_ids:
            self._watchers.setdefault(each, set()).add(event)
        try:
            yield event
        finally:
            for each in set(job_ids):
                self._watchers[each].discard(event)
                if not self._watchers[each]:
                    del self._watchers[each]

    # --- its life --------------------------------------------------------------------------------

    async def run(self) -> None:
        """Work until cancelled, which is when this host leads no more."""
        while True:
            try:
                await self._lead()
            except* Error as group:
                error = group.exceptions[0]
                assert isinstance(error, Error)
                if self._failure is None:
                    log.warning("jobs cannot be stored now", why=str(error))
                self._failure = error
            await asyncio.sleep(AGAIN_S)

    def forget(self) -> None:
        """Drop all that is in memory; whoever waits for a write hears that it is uncertain."""
        jobs, self.current = self.current, None
        if jobs is not None:
            jobs.close()
        self._is_ready.clear()
        for decisions in filter(None, (self._writing, jobs.decisions if jobs else None)):
            decisions.error = decisions.error or ConnectionError(
                "the leader of the jobs has changed"
            )
            decisions.done.set()
        self._writing = None

    async def _lead(self) -> None:
        epoch = await self._store.propose(LeadJobs(at_us=self._clock.wall_us()))
        assert isinstance(epoch, int)
        jobs = OpenJobs(self._allocator, self._clock, self.host, self._has_decisions.set)
        try:
            self._seen = 0
            attempts: dict[str, list[JobAttemptRow]] = {}
            for row in await self._store.jobs.unsettled():
                attempts.setdefault(row.job_id, []).append(row)
            await self._read_new(jobs, attempts)
            for host_id, exited in self._exited.items():
                for each in exited:
                    jobs.note_exit(host_id, each)
            self._allocator.on_preempt = jobs.preempt
            self.current, self._failure = jobs, None
            self._is_ready.set()
            async with asyncio.TaskGroup() as tasks:
                for part in (self._read(jobs), self._write(jobs, epoch), self._tick(jobs)):
                    tasks.create_task(part)
                await self._expire(jobs)
        finally:
            jobs.close()
            self.forget()

    async def _read(self, jobs: OpenJobs) -> None:
        read_at = -1
        while True:
            if read_at != (applied := self._store.statistics().applied):
                read_at = applied
                for row in await self._store.jobs.just_ended():
                    is_news = row.container_id in jobs.running  # A rank waits for its gang.
                    if row.outcome == "interrupted" and row.stop is None and is_news:
                        self._refused(row.host_id)  # It may be stopping.
                    jobs.settle(row)
                self._allocator.flush()
                await self._read_new(jobs, {})
            await self._wakeups.wait("controller")

    async def _read_new(self, jobs: OpenJobs, attempts: dict[str, list[JobAttemptRow]]) -> None:
        async with self._reading:
            while rows := await self._store.jobs.open_after(self._seen, limit=READ_AT_ONCE):
                tasks = _by_job(await self._store.jobs.tasks([row.id for row in rows]))
                for row in rows:
                    targets = await self._load(lambda: jobs.dependencies.unknown(row.dependency))  # noqa: B023 - called at once
                    if jobs.is_closed:
                        return
                    if row.id not in jobs.jobs:
                        jobs.add(Job(row, tasks.get(row.id, ())), targets, attempts.get(row.id, ()))
                    self._seen = row.number
                if len(rows) < READ_AT_ONCE:
                    return

    async def _load(self, absent: Callable[[], set[str]]) -> dict[str, Job]:
        """Read the jobs that are not in memory, also those that leave it during the read."""
        found: dict[str, Job] = {}
        tried: set[str] = set()
        while job_ids := absent() - tried:
            tried |= job_ids
            tasks = _by_job(await self._store.jobs.tasks(job_ids))
            for row in await self._store.jobs.by_ids(job_ids):
                found[row.id] = Job(row, tasks.get(row.id, ()))
        return found

    async def _write(self, jobs: OpenJobs, epoch: int) -> None:
        while True:
            await self._has_decisions.wait()
            self._has_decisions.clear()
            decisions = self._writing = jobs.decisions
            jobs.decisions = Decisions()
            try:
                if decisions.jobs or decisions.stops:
                    now_us = self._clock.wall_us()
                    for command in decisions.commands(epoch, now_us):
                        await self._store.propose(command)
            except Error as error:
                decisions.error = error
                raise
            self._writing = None
            decisions.done.set()
            jobs.stored(decisions)
            if jobs.due_inputs:
                self.has_due_inputs.set()
            if jobs.due_images:
                self.has_due_images.set()
            for host_id in decisions.hosts:
                self._wakeups.wake("agent", host_id)
            for job in decisions.jobs:
                for event in self._watchers.get(job.id, ()):
                    event.set()

    async def _tick(self, jobs: OpenJobs) -> None:
        for tick in count(1):
            await asyncio.sleep(TICK_S)
            jobs.tick()
            if tick % SAVES_EVERY_TICKS == 0 and jobs.running:
                for key, at_us in (await self._store.attempt_files.checkpoint_times()).items():
                    jobs.note_checkpoint(key, at_us)

    async def _expire(self, jobs: OpenJobs) -> None:
        while True:
            days, now_us = await self._kept_days(), retention_time_us(self._clock.wall_us())
            before_us = now_us - days * DAY_US if days else 0
            if before_us and await self._store.jobs.count_ended_before(before_us):
                with contextlib.suppress(Error):  # The next round tries again.
                    await self._expire_before(jobs, before_us, days)
            await asyncio.sleep(EXPIRE_EVERY_S)

    async def _expire_before(self, jobs: OpenJobs, before_us: int, days: int | None) -> None:
        while days == await self._kept_days():  # An admin who changes the setting stops this.
            kept = (*jobs.dependencies.target_ids,)
            command = ExpireJobs(at_us=self._clock.wall_us(), before_us=before_us, kept=kept)
            if await self._store.propose(command) != command.limit:
                return


def _by_job(tasks: Sequence[TaskRow]) -> dict[str, list[TaskRow]]:
    found: dict[str, list[TaskRow]] = {}
    for task in tasks:
        found.setdefault(task.job_id, []).append(task)
    return found
