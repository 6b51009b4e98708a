"""The jobs of the queue, whoever submitted them, in the terms of squeue and sacct."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import math
import re
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import NamedTuple

from msgspec.structs import replace

from hostd import ids
from hostd.control.jobs import jobs
from hostd.control.jobs.job_views import Found, JobFilter, JobViews
from hostd.control.jobs.jobs import Jobs
from hostd.control.work.slurm_hosts import known_nodes
from hostd.control.work.slurm_jobs import find
from hostd.errors import NotFoundError
from hostd.ids import HostId
from hostd.jobs.controller import JobController
from hostd.jobs.job import ENDED, Job
from hostd.jobs.options import index_text
from hostd.jobs.slurm_spec import Node, key_of
from hostd.model.jobs import TIME_S_MAX, JobInfo
from hostd.model.slurm import (
    DEFAULT_PARTITION,
    SlurmProgress,
    SlurmTask,
    SlurmWishes,
    UnixUser,
    task_number,
)
from hostd.peer import Cluster
from hostd.store import Store
from hostd.store.work.job_actions import ALL_POSITIONS, Cancellations, JobAction
from hostd.store.work.job_pages import JobPeriod
from hostd.store.work.job_records import JobAttemptRow, JobRow, TaskRow

FIRST_PRIORITY = 1_000_000
FORECASTS_MAX = 1_000
LOOK_S = 0.02
PAGE_TASKS = 2_000
_FAILURES: Mapping[str | None, tuple[str, str]] = {
    "timed_out": ("TIMEOUT", "TimeLimit"),
    "out_of_memory": ("OUT_OF_MEMORY", "OutOfMemory"),
    "preempted": ("PREEMPTED", "None"),
    "lost": ("NODE_FAIL", "NodeDown"),
    "interrupted": ("NODE_FAIL", "NodeDown"),
}
"""State and reason by outcome."""


class Place(NamedTuple):
    """The number of a job and the index of one of its tasks, at which a page begins."""

    job: int = 0
    task: int = 0


class _Page(NamedTuple):
    rows: list[JobRow]
    tasks: list[TaskRow]
    positions: range
    """Only the tasks with these indexes belong to the page."""
    next: Place | None


def _most_lines(row: JobRow) -> int:
    """Return how many lines a job may have. While none of its tasks has started, they share one."""
    counts = row.status.counts
    has_started = row.status.started_at_us or not counts.keys() <= {"queued", "held"}
    return max(sum(counts.values()), 1) if has_started else 1


@dataclass(frozen=True)
class SlurmViews:
    """Shows jobs as Slurm's commands need them."""

    store: Store
    cluster: Cluster
    job_controller: JobController
    job_views: JobViews
    jobs: Jobs

    async def list_tasks(
        self, period: JobPeriod, refs: Sequence[str], start: Place
    ) -> tuple[list[SlurmTask], Place | None]:
        """Return a page of the tasks of a period, and the place at which the next page begins.

        Args:
            refs: if there are any, only these jobs and tasks are meant.
        """
        await self.job_controller.ready()
        records, chosen = self.store.jobs, defaultdict(set)
        for ref in refs:
            with contextlib.suppress(NotFoundError):
                found = await find(self.store, ref)
                chosen[found.row.id].add(found.position)
        if refs and not chosen:
            return [], None
        page = await self._page(dataclasses.replace(period, ids=chosen), start, chosen)
        rows, tasks = page.rows, page.tasks
        attempts = await records.last_attempts(tasks)
        infos = self.job_views.infos_of([row for row in rows if not row.status.ended_at_us])
        targets = {key for row in rows for key in re.findall(r"fc-\w{26}", row.dependency)}
        numbers = {row.id: row.number for row in await records.by_ids(targets)}
        cancelled = [row.id for row in rows if "cancelled" in row.status.counts]
        actions = await self.store.job_actions.of(cancelled, page.positions)
        listing = _Listing(infos, tasks, attempts, actions, known_nodes(self.cluster), numbers)
        made = await asyncio.to_thread(
            lambda: [
                task
                for row in rows
                for task in listing.of(row, chosen.get(row.id, {None}), page.positions)
            ]
        )
        since_s = period.since_us // 10**6
        return [task for task in made if not 0 < task.ended_s < since_s], page.next

    async def _page(
        self, period: JobPeriod, start: Place, chosen: Mapping[str, set[int | None]]
    ) -> _Page:
        """Return jobs with ``PAGE_TASKS`` tasks at most, or a part of one larger array."""
        records = self.store.jobs
        found = await self.store.job_pages.page(
            period, first_number=start.job, limit=PAGE_TASKS + 1
        )
        sizes = accumulate(map(_most_lines, found))
        count = sum(size <= PAGE_TASKS for size in sizes)
        is_resumed = bool(found and start.task) and found[0].number == start.job
        if not found or (count and not is_resumed):
            tasks = await records.tasks([row.id for row in found[:count]])
            following = Place(found[count].number) if found[count:] else None
            return _Page(found[:count], tasks, ALL_POSITIONS, following)
        row, first = found[0], start.task if is_resumed else 0
        following = Place(found[1].number) if found[1:] else None
        if None not in (named := chosen.get(row.id, {None})):
            single = [await records.task(row.id, each) for each in named if each is not None]
            return _Page([row], list(filter(None, single)), ALL_POSITIONS, following)
        tasks = await records.tasks_from(row.id, first, limit=PAGE_TASKS + 1)
        if len(tasks) <= PAGE_TASKS:
            return _Page([row], tasks, ALL_POSITIONS[first:], following)
        end = tasks.pop().position
        return _Page([row], tasks, range(first, end), Place(row.number, end))

    async def with_forecasts(self, tasks: list[SlurmTask]) -> list[SlurmTask]:
        """With the middle of the range in which each is expected to start."""
        queue = await self.job_views.list_jobs(JobFilter(), ended=False, limit=FORECASTS_MAX)
        ranges = {
            info.id: info.start for info in queue.items if info.start and info.start.latest_us
        }
        due = {key: (each.earliest_us + (each.latest_us or 0)) // 2 for key, each in ranges.items()}
        return [replace(task, due_s=due.get(task.hostd_id, 0) // 10**6) for task in tasks]

    async def progress(
        self, found: Found, user: UnixUser | None, event: str, wait_s: float
    ) -> SlurmProgress:
        """Of a job or task, after the event ``start`` or ``end``, or when the time is over."""
        await self.job_controller.ready()
        if event == "end":
            await self.jobs.wait_end(found, wait_s)
        with contextlib.suppress(TimeoutError), self.job_controller.watch([found.row.id]) as news:
            async with asyncio.timeout(wait_s if event == "start" else 0):
                while not ((now := await self._progress(found, user)).nodes or now.has_ended):
                    # Only its host hears that a command has begun.
                    await (asyncio.sleep(LOOK_S) if now.is_placed else news.wait())
                    news.clear()
        return await self._progress(found, user)

    async def _progress(self, found: Found, user: UnixUser | None) -> SlurmProgress:
        records, slurm = self.store.jobs, found.row.program.slurm
        status = (await records.get(found.row.id) or found.row).status
        position = found.position
        if position is None:  # The last task of an array has the array's number.
            position = Job(found.row).array.indexes[-1]
        last = await records.attempts(found.row.id, position)
        ranks = [each for each in last if not each.ended_at_us]
        runs = bool(ranks) and all(each.began_at_us for each in ranks)
        nodes, is_plain = known_nodes(self.cluster), status.outcome in ("succeeded", "failed")
        is_own = runs and slurm and slurm.user and user and slurm.user.uid == user.uid
        return SlurmProgress(
            is_placed=bool(ranks),
            has_ended=await jobs.has_ended(self.store, found),
            exit_status=status.exit_status if is_plain and status.exit_status is not None else 1,
            why=status.reason,
            nodes=[nodes.get(each.host_id, (each.host_id, "")) for each in ranks] if runs else [],
            key=key_of(slurm, ranks[0]) if slurm and is_own else "",
        )


class _Listing:
    """Pure: all that it needs has been read."""

    def __init__(
        self,
        infos: Sequence[JobInfo],
        tasks: Sequence[TaskRow],
        attempts: Sequence[JobAttemptRow],
        actions: Sequence[JobAction],
        nodes: Mapping[HostId, Node],
        numbers: Mapping[str, int],
    ) -> None:
        self._infos = {info.id: info for info in infos}
        self._nodes, self._numbers = nodes, numbers
        self._tasks: dict[str, list[TaskRow]] = defaultdict(list)
        self._ranks: dict[tuple[str, int], list[JobAttemptRow]] = defaultdict(list)
        self._cancellations = Cancellations(actions)
        for task in tasks:
            self._tasks[task.job_id].append(task)
        for attempt in sorted(attempts, key=lambda each: each.rank):
            self._ranks[attempt.job_id, attempt.position].append(attempt)

    def of(self, row: JobRow, positions: set[int | None], page: range) -> Iterator[SlurmTask]:
        """Its tasks that are asked for, where None is all that the page has."""
        job, shared = Job(row, self._tasks[row.id]), self._shared(row)
        indexes = job.array.indexes
        untouched: dict[bool, list[int]] = {}
        on_page = indexes[bisect_left(indexes, page.start) : bisect_left(indexes, page.stop)]
        for index in on_page if None in positions else sorted(filter(job.array.has, positions)):  # type: ignore[arg-type]
            task = job.task(index)
            has_own = index in row.terms.of_tasks or index in row.program.of_tasks
            if row.terms.array and not (task.attempts or has_own) and None in positions:
                untouched.setdefault(task.state in ENDED, []).append(index)
                continue
            number = task_number(row.number, indexes, index) if row.program.slurm else row.number
            own = self._shared(row.of_task(index)) if has_own else shared
            own = replace(own, id=number, indexes=str(index) if row.terms.array else "")
            yield self._in_state(own, job, index, self._ranks[row.id, index])
        for group in untouched.values():
            own = replace(shared, indexes=index_text(group), is_range=True)
            yield self._in_state(own, job, group[0], [])

    def _shared(self, row: JobRow) -> SlurmTask:
        terms, slurm, info = row.terms, row.program.slurm, self._infos.get(row.id)
        wishes = slurm.wishes if slurm else SlurmWishes(is_batch=False)
        user, count = slurm.user if slurm else None, terms.nodes or 1
        dependency = re.sub(
            r"fc-\w{26}", lambda found: str(self._numbers.get(found[0], 0)), row.dependency
        )
        command = row.program.command
        is_wrapped = slurm is not None and command[0] in ("wrap", "sbatch")
        return SlurmTask(
            id=row.number,
            hostd_id=row.id,
            array_id=row.number if terms.array else 0,
            at_once=int(terms.array.partition("%")[2] or 0),
            name=wishes.name or row.name,
            user=row.owner,
            uid=user.uid if user else None,
            gid=user.gid if user else None,
            account=wishes.account,
            partition=wishes.partition or DEFAULT_PARTITION,
            qos=wishes.qos or terms.work_class,
            constraint=wishes.constraint,
            comment=wishes.comment,
            dependency="" if row.status.is_released else f"{dependency}(unfulfilled)",
            priority=0 if row.status.is_held else FIRST_PRIORITY - ((info and info.place) or 0),
            nice=-row.status.priority,
            node_count=count,
            cpus=math.ceil(terms.cores) * count,
            tasks=wishes.tasks or count,
            cpus_per_task=wishes.cpus_per_task or 1,
            memory_mib=terms.memory_mib or 0,
            gpu=terms.gpu[0].partition("@")[0] if terms.gpu else "",
            submitted_s=row.submitted_at_us // 10**6,
            limit_s=0 if terms.time_s >= TIME_S_MAX else math.ceil(terms.time_s),
            is_batch=wishes.is_batch,
            requeues=terms.requeues,
            command="" if is_wrapped else " ".join(command),
            directory=row.program.directory,
            stdin=wishes.stdin,
            stdout=wishes.stdout,
            stderr=wishes.stderr,
        )

    def _in_state(
        self, own: SlurmTask, job: Job, index: int, ranks: Sequence[JobAttemptRow]
    ) -> SlurmTask:
        info, task = self._infos.get(job.id), job.task(index)
        if task.state not in (*ENDED, "running"):
            reason = _wait(job, index, info)
            return replace(
                own, reason=reason, why=info.reason if info else "", restarts=task.attempts
            )
        if ranks:
            own = replace(
                own,
                nodes=[self._nodes.get(each.host_id, (each.host_id,))[0] for each in ranks],
                started_s=ranks[0].started_at_us // 10**6,
                restarts=task.attempts - 1,
                peak_bytes=max(each.peak_bytes for each in ranks),
                cpu_s=sum(each.cpu_s for each in ranks),
            )
            if all(each.system_s is not None for each in ranks):
                own = replace(own, system_s=sum(each.system_s or 0.0 for each in ranks))
        if task.state == "running":
            is_stopped = any(each.stop for each in ranks)
            return replace(own, state="COMPLETING" if is_stopped else "RUNNING")
        state, reason = _FAILURES.get(task.outcome, ("FAILED", "NonZeroExitCode"))
        if task.state != "failed":
            state, reason = "COMPLETED" if task.state == "succeeded" else "CANCELLED", "None"
        ended_us = max((each.ended_at_us for each in ranks), default=job.status.ended_at_us)
        by = self._cancellations.user_of(job.id, index) if state == "CANCELLED" else ""
        return replace(
            own,
            state=state,
            reason=reason,
            why=task.reason,
            cancelled_by=by or "",
            exit_status=int(state == "FAILED") if task.exit_status is None else task.exit_status,
            ended_s=(ended_us or job.submitted_at_us) // 10**6,
        )


def _wait(job: Job, index: int, info: JobInfo | None) -> str:
    task = job.task(index)
    if job.status.is_held:
        return "JobHeldUser"
    if task.state == "held" and not job.status.is_released:
        return "Dependency"
    if job.terms.of_task(index).begin_at_us > ids.now_us():
        return "BeginTime"
    if job.terms.array and job.status.counts.get("running", 0) >= job.array.at_once:
        return "JobArrayTaskLimit"
    place = info.place if info else None
    return "None" if place is None else "Resources" if place == 1 else "Priority"
