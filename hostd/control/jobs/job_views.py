"""Jobs as people see them: the stored rows, with what only the leader's memory knows."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import chain, islice
from typing import NamedTuple

from msgspec.structs import asdict, replace

from hostd.clock import Clock
from hostd.config import Config
from hostd.control.access import things
from hostd.control.gpus.gpus import UNUSED_S_MAX, holds_by_container
from hostd.control.jobs import job_pace
from hostd.errors import ConflictError, NotFoundError
from hostd.ids import HostId
from hostd.jobs.causes import cause_of, causes_of
from hostd.jobs.controller import JobController
from hostd.jobs.job import ENDED, Job
from hostd.jobs.open_jobs import OpenJobs, Running
from hostd.jobs.options import index_text, parse_array, signal_text
from hostd.jobs.revisions import as_run
from hostd.jobs.sweeps import program_of_task, values_of
from hostd.model.allocations import StartRange
from hostd.model.hosts import GPUHold
from hostd.model.job_causes import FailureCause
from hostd.model.jobs import JobAttemptInfo, JobDetails, JobInfo, JobList, JobState
from hostd.peer.reports import HostReport
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.shared.names import meanings
from hostd.shared.units import spell_duration, spell_moment
from hostd.store import Store
from hostd.store.access import rule
from hostd.store.work.job_records import JobAttemptRow, JobRow, TaskRow

NAMESAKES_SHOWN = 20
HOSTS_NAMED, TASKS_NAMED = 3, 8
ATTEMPTS_SHOWN = 200


class Found(NamedTuple):
    """A job, or one task of it."""

    row: JobRow
    position: int | None = None

    @property
    def id(self) -> str:
        """Its whole id."""
        return self.row.id if self.position is None else self.row.task_id(self.position)

    @property
    def title(self) -> str:
        """For messages."""
        return f"job {self.row.name} ({self.id})"


def refuse_unbuilt(found: Found, what: str) -> None:
    """Refuse something that needs the image or the code of a job whose image is not built."""
    row = found.row
    if row.terms.recipe and not row.layers:
        has_ended = row.status.ended_at_us > 0
        raise ConflictError(
            f"{what} needs the image of {found.title}, which "
            + ("was never built" if has_ended else "is still being built"),
            hint=f"submit the job again, or let hostctl job rerun {row.id} repeat its build"
            if has_ended
            else f"hostctl logs -f {row.id} follows the build",
        )


async def jobs_named(store: Store, ref: str, who: str) -> list[JobRow]:
    """Return the jobs that ``NAME`` or ``OWNER/NAME`` means to a person, with the latest first."""
    for name, owner in meanings(ref, who):
        rows = await store.jobs.named(name, owner, limit=NAMESAKES_SHOWN + 1)
        if owner is None and who:  # Everybody sees all jobs, but shared ones come first.
            rows = [e for e in rows if rule.allows(store, things.of_job(e), who, "read")] or rows
        if rows:
            return rows
    return []


async def _named_with_task(store: Store, ref: str, who: str) -> tuple[list[JobRow], int | None]:
    """``sweep_1`` is a task of the array ``sweep``, unless a job has that whole name."""
    named = await jobs_named(store, ref, who)
    task = re.fullmatch(r"(.+)_([0-9]{1,9})", ref)
    if task is None or (named and named[0].owner == who):
        return named, None
    arrays = [row for row in await jobs_named(store, task[1], who) if row.terms.array]
    if arrays and (not named or arrays[0].owner == who):
        return arrays, int(task[2])
    return named, None


async def resolve_job(store: Store, ref: str, who: str = "") -> Found:
    """A job or task by its id or the beginning of that, or a job by its name or number.

    Args:
        who: the person whose own jobs a name means first. A stored id needs none.

    Raises:
        NotFoundError: there is none.
        ConflictError: several ids begin so, or several open jobs have the name.
    """
    records = store.jobs
    try:
        row, position = await records.find(ref)
    except NotFoundError:
        named, position = await _named_with_task(store, ref, who)
        if not named:
            is_number = ref.isascii() and ref.isdigit() and len(ref) < 16
            last = await records.at_or_before(int(ref)) if is_number else None
            if last is not None and last.number == int(ref):  # As squeue shows it.
                return Found(last)
            raise
        if len(named) > 1 and not named[0].status.ended_at_us:
            raise _ambiguous(ref, named) from None
        row = named[0]
    if position is not None and not (
        row.terms.array and parse_array(row.terms.array).has(position)
    ):
        has = f"its tasks are {row.terms.array}" if row.terms.array else "it is no array"
        raise NotFoundError(f"job {row.name} ({row.id}) has no task {position}: {has}")
    return Found(row, position)


def _ambiguous(name: str, rows: Sequence[JobRow]) -> ConflictError:
    count = f"more than {NAMESAKES_SHOWN}" if len(rows) > NAMESAKES_SHOWN else len(rows)
    lines = (f"\n  {r.id}  {r.owner or '-'}  {r.status.state}" for r in rows[:NAMESAKES_SHOWN])
    hint = "name one by its id"
    if len({row.owner for row in rows}) > 1:
        hint += f", or as OWNER/{name}"
    return ConflictError(f"{count} jobs have the name {name}:{''.join(lines)}", hint=hint)


class _Present:
    """What the leader knows of open jobs at one moment. All of it is read without an await."""

    def __init__(
        self,
        config: Config,
        clock: Clock,
        allocator: Allocator,
        monitor: HostMonitor,
        job_controller: JobController,
    ) -> None:
        self._config = config
        self._allocator = allocator
        self._monitor = monitor
        self._job_controller = job_controller
        self._jobs = job_controller.current
        self.now_us = clock.wall_us()
        self._model_waits = allocator.model_waits()
        self._running: dict[str, list[Running]] = {}
        for each in self._jobs.running.values() if self._jobs is not None else ():
            self._running.setdefault(each.job.id, []).append(each)

    def info(self, found: Found, task: TaskRow | None = None) -> JobInfo:
        """Without a forecast. ``task`` is the row of the task that is meant, if it has one."""
        row, status, terms = found.row, found.row.status, found.row.terms
        info = JobInfo(
            id=found.id,
            name=row.name,
            owner=row.owner,
            environment=row.environment,
            command=list(program_of_task(row.program, found.position).command),
            state=status.state,
            reason=status.reason,
            cpu=terms.cores,
            memory_mib=terms.memory_mib,
            gpu=list(terms.gpu),
            nodes=terms.nodes or None,
            priority=status.priority,
            work_class=terms.work_class,
            submitted_at_us=row.submitted_at_us,
            started_at_us=status.started_at_us or None,
            ended_at_us=status.ended_at_us or None,
            time_s=terms.time_s,
            outcome=status.outcome,
            exit_status=status.exit_status,
            array=terms.array,
            tasks=status.counts,
            dependency=row.dependency,
            schedule=terms.schedule,
            template_id=row.program.template_id,
            begin_at_us=terms.begin_at_us or None,
        )
        if found.position is not None:
            info = _of_task(info, Job(row, [task] if task else []), found.position)
        if info.state not in ENDED:
            return self._open(info, found)
        if info.started_at_us and info.ended_at_us:
            return replace(info, run_s=(info.ended_at_us - info.started_at_us) / 1e6)
        return info

    def _open(self, info: JobInfo, found: Found) -> JobInfo:
        job = self._jobs.jobs.get(found.row.id) if self._jobs is not None else None
        if job is None:
            return replace(info, reason=info.reason or "no leader has news of it yet")
        place, reason, obstacle = self._wait(job, found.position)
        if info.state != "running":
            return replace(
                info, place=place, reason=reason or "it is about to start", remark=obstacle
            )
        running = [
            e for e in self._running.get(job.id, ()) if found.position in (None, e.row.position)
        ]
        since_us = min((each.row.started_at_us for each in running), default=info.started_at_us)
        run_s = max(self.now_us - (since_us or self.now_us), 0) / 1e6
        hosts = sorted({self._job_controller.host(each.row.host_id).name for each in running})
        trouble = self._trouble(running)
        remarks = [trouble] if trouble else []
        data = (self._allocator.data_of_running(each.row.container_id) for each in running)
        remarks += islice(filter(None, data), 1)
        waits = (self._model_waits.get(each.row.container_id) for each in running)
        remarks += islice((each.text for each in waits if each is not None), 1)
        is_whole_array = bool(job.terms.array) and found.position is None
        stalls = {} if trouble else self._stalls(running)
        stalled_s = min(stalls.values(), default=None)
        if stalled_s is not None:
            idle = f"neither processor nor GPU for {spell_duration(stalled_s)}"
            if any(each.row.position not in stalls for each in running):
                stalled_s = None
            some = f"{len(stalls):,} of its tasks ({index_text(sorted(stalls)[:TASKS_NAMED])}"
            some += ",…)" if len(stalls) > TASKS_NAMED else ")"
            remarks.append(
                f"it is stalled in {some}, which used {idle}"
                if is_whole_array
                else f"it is stalled: it has used {idle}"
            )
        paces = job_pace.task_paces(running, self._reports, self.now_us)
        remarks += self._of_paces(paces, found, is_stalled=stalled_s is not None)
        progress = paces[0].progress if paces else None
        if is_whole_array:
            progress = job_pace.sweep_progress(paces, info.tasks)
        holds = (self._holds.get(each.row.container_id, ()) for each in running if each.row.gpus)
        unused_s = max((each.unused_s for own in holds for each in own), default=0)
        if unused_s and stalled_s is None and unused_s >= self._config.limits.gpu_idle_s:
            remarks.append(f"it has left a GPU unused for {spell_duration(unused_s)}")
        if is_whole_array and (waiting := info.tasks.get("queued", 0) + info.tasks.get("held", 0)):
            remarks.append(f"{waiting:,} more tasks wait: {reason}")
        oldest = min(running, key=lambda each: each.row.started_at_us, default=None)
        left_s = max(job.terms.of_task(oldest.row.position if oldest else None).time_s - run_s, 0)
        drains_us = (self._job_controller.host(e.row.host_id).drain_until_us for e in running)
        drain_us = min(filter(None, drains_us), default=0)
        if drain_us and (drain_left_s := max(drain_us - self.now_us, 0) / 1e6) < left_s:
            remarks.append(f"its host is being drained until {spell_moment(drain_us / 1e6)}")
            info = replace(info, drain_left_s=drain_left_s)
        where = [] if trouble else [f"it runs on {_some(hosts)}" if hosts else "it runs"]
        text, remark = "; ".join([*where, *remarks]), "; ".join(remarks)
        info = replace(info, reason=text, remark=remark, stalled_s=stalled_s, progress=progress)
        return replace(info, run_s=run_s, left_s=left_s, hosts=hosts)

    def _of_paces(
        self, paces: Sequence[job_pace.TaskPace], found: Found, *, is_stalled: bool
    ) -> Iterator[str]:
        limits = self._config.limits
        is_array = bool(found.row.terms.array) and found.position is None
        texts = (
            "" if is_stalled else job_pace.quiet_text(paces, limits, is_array=is_array),
            job_pace.killed_text(paces, is_array=is_array),
            job_pace.late_text(paces, found.id, limits, is_array=is_array),
        )
        return filter(None, texts)

    @cached_property
    def _reports(self) -> dict[HostId, HostReport]:
        return self._monitor.reports

    def _stalls(self, running: Sequence[Running]) -> dict[int, float]:
        """Return for how long each stalled task has been idle. In a gang, all ranks must be."""
        idle: dict[int, float] = {}
        for row in (each.row for each in running):
            report = self._reports.get(row.host_id)
            idle_s = report.idle_jobs.get(row.container_id, 0) if report is not None else 0
            progress = report.job_progress.get(row.container_id) if report is not None else None
            if progress is not None and progress.last_step_s is not None:
                idle_s = min(idle_s, progress.last_step_s)  # Steps need not cost processor time.
            idle[row.position] = min(idle_s, idle.get(row.position, idle_s))
        least_s = self._config.limits.job_stall_s
        return {index: each for index, each in idle.items() if least_s <= each < UNUSED_S_MAX}

    @cached_property
    def _holds(self) -> dict[str, list[GPUHold]]:
        return holds_by_container(self._allocator, self._monitor)

    def _trouble(self, running: Sequence[Running]) -> str:
        for each in running:
            if each.waits_until_us is not None:
                return self.absence(each)
        if running and all(each.has_exited for each in running):
            hosts = sorted({self._job_controller.host(each.row.host_id).name for each in running})
            return f"its processes have ended, and its files are being saved from {_some(hosts)}"
        stopped = next((each.row for each in running if each.row.stop), None)
        return f"it {stopped.stop_reason}, and is being stopped" if stopped else ""

    def absence(self, running: Running) -> str:
        """Of an attempt whose host is away."""
        host = self._job_controller.host(running.row.host_id)
        if host.has_other_release:
            return f"it waits for host {host.name}, which keeps it until that host is upgraded"
        if running.is_end_kept_by(host):
            return f"it has exited, and waits with its files for hostd to start on host {host.name}"
        left_s = ((running.waits_until_us or 0) - self.now_us) / 1e6
        then = f"for {left_s:.0f} s more" if left_s > 0 else "until another host has room"
        if running.ranks:
            then = f"for {max(left_s, 0):.0f} s more"
        doubt = "has its last files" if running.has_exited else "may still run it"
        return f"it waits for host {host.name}, which does not answer and {doubt}, {then}"

    def _wait(self, job: Job, position: int | None) -> tuple[int | None, str, str | None]:
        """Return the place, the reason and the scheduler's obstacle of what waits of a job."""
        assert self._jobs is not None
        allocator = self._allocator
        if (schedule := job.terms.schedule) is not None:
            when = f" at {schedule.cron} {schedule.timezone}" if schedule.cron else ""
            return None, f"copies of it run{when}; hostctl schedule history lists them", None
        if job.status.is_held:
            return None, f"it {job.status.reason}; hostctl job release lets it start", None
        if (image := self._jobs.without_image.get(job)) is not None and image.is_asked:
            return None, image.reason, None
        if (begin_us := job.begin_at_us(position)) > self.now_us:
            left = spell_duration((begin_us - self.now_us) / 1e6)
            return None, f"its --begin is {spell_moment(begin_us / 1e6)}, in {left}", None
        is_pending = position is not None and job.task(position).state == "held"
        if not job.status.is_released and (is_pending or not job.count("queued")):
            index = next(job.pending_indexes(), 0) if position is None else position
            return None, self._jobs.dependencies.verdict(job, index, self.now_us).reason, None
        if job in self._jobs.without_inputs:
            return None, "the files of its --input are being gathered", None
        beyond = self._jobs.waiting.beyond(job, position)
        part = self._jobs.waiting.part(job, position)
        request_id = beyond[1].id if beyond else part.id
        if (waiting := allocator.waiting(request_id)) is not None:
            return beyond[0] if beyond else waiting.place, waiting.reason, waiting.obstacle
        running = job.count("running")
        if "%" in job.terms.array and running and running + job.wanted >= job.array.at_once:
            return None, f"--array {job.terms.array} lets {job.array.at_once} run at once", None
        # Everybody sees why a job waits, so this does not quote how its last attempt has ended.
        is_repeated = any(each.state == "queued" and each.reason for each in job.tasks.values())
        return None, "it runs again in a moment" if is_repeated else "", None

    def attempt(self, row: JobAttemptRow, *, is_of_array: bool) -> JobAttemptInfo:
        """An attempt as the API shows it."""
        running = self._jobs.running.get(row.container_id) if self._jobs is not None else None
        is_open = running is not None and not row.ended_at_us
        report = self._reports.get(row.host_id) if is_open else None
        return JobAttemptInfo(
            index=row.position if is_of_array else None,
            number=row.number,
            rank=row.rank if row.gang is not None else None,
            container_id=row.container_id,
            host_id=row.host_id,
            host=self._job_controller.host(row.host_id).name,
            gpus=list(row.gpus),
            started_at_us=row.started_at_us,
            ended_at_us=row.ended_at_us or None,
            outcome=row.outcome,
            reason=self._trouble([running]) if running and is_open else row.reason,
            exit_status=row.exit_status,
            peak_bytes=row.peak_bytes,
            cpu_s=row.cpu_s,
            waits_until_us=running.waits_until_us if running and is_open else None,
            progress=report.job_progress.get(row.container_id) if report else None,
        )


def _some(names: Sequence[str]) -> str:
    more = f" and {len(names) - HOSTS_NAMED} more" if len(names) > HOSTS_NAMED else ""
    return ", ".join(names[:HOSTS_NAMED]) + more


def task_state(job: Job, position: int) -> JobState:
    """Return the state of an array's task as people see it."""
    state = job.task(position).state
    return state if state not in ("held", "queued") else "held" if job.status.is_held else "queued"


def _of_task(info: JobInfo, job: Job, position: int) -> JobInfo:
    task, state = job.task(position), task_state(job, position)
    has_ended = state in ENDED
    return replace(
        info,
        state=state,
        reason=task.reason if has_ended else "",
        outcome=task.outcome if has_ended else None,
        exit_status=task.exit_status if has_ended else None,
        tasks={state: 1},
        started_at_us=None,
        ended_at_us=(info.ended_at_us or info.submitted_at_us) if has_ended else None,
    )


@dataclass(frozen=True)
class JobViews:
    """Shows jobs: what the state records, together with what the leader knows now."""

    config: Config
    store: Store
    clock: Clock
    allocator: Allocator
    monitor: HostMonitor
    job_controller: JobController

    def infos_of(self, rows: Sequence[JobRow]) -> list[JobInfo]:
        """Jobs without forecasts."""
        present = _Present(
            self.config, self.clock, self.allocator, self.monitor, self.job_controller
        )
        return [present.info(Found(row)) for row in rows]

    async def _with_forecasts(self, infos: list[JobInfo]) -> list[JobInfo]:
        jobs, like = self.job_controller.current, {}
        for info in infos:
            job = jobs.jobs.get(info.id.partition("_")[0]) if jobs is not None else None
            if jobs is not None and job is not None and info.place is not None:
                index = info.id.partition("_")[2]
                part = jobs.waiting.part(job, int(index) if index else None)
                _, last, factor = jobs.waiting.beyond(*part) or (0, part, 1.0)
                like[info.id] = last.id, factor
        if not like:
            return infos
        ranges = await self.allocator.forecast({key for key, _ in like.values()})
        now_us = self.clock.wall_us()

        def forecast(info: JobInfo) -> StartRange | None:
            key, factor = like.get(info.id, ("", 1.0))
            if (found := ranges.get(key)) is None or factor == 1:
                return found
            earliest_us, latest_us = (
                at_us and now_us + round((at_us - now_us) * factor)
                for at_us in (found.earliest_us, found.latest_us)
            )
            cause = f"{(info.place or 1) - 1:,} ahead of you"
            return StartRange(earliest_us=earliest_us or now_us, latest_us=latest_us, cause=cause)

        return [replace(info, start=forecast(info)) for info in infos]

    async def details_of(
        self, found: Found, *, forecasts: bool = True, with_tasks: bool = True
    ) -> JobDetails:
        """Return a job or task as the store has it now.

        Args:
            with_tasks: read all tasks of an array, for their states and their causes of failure.
        """
        records, position = self.store.jobs, found.position
        row = await as_run(self.store, await records.get(found.row.id) or found.row, position)
        most = ATTEMPTS_SHOWN + 2 * row.terms.nodes
        attempts = await records.attempts(row.id, position, limit=most) if row.status.counts else []
        task = await records.task(row.id, position) if position is not None else None
        task_states: list[tuple[JobState, str]] = []
        causes: list[FailureCause] = []
        if with_tasks and row.terms.array and position is None:
            tasks = await records.tasks([row.id])
            task_states, causes = await asyncio.to_thread(_summary_of_tasks, row, tasks)
        present = _Present(
            self.config, self.clock, self.allocator, self.monitor, self.job_controller
        )
        info = present.info(Found(row, position), task)
        shown = [present.attempt(each, is_of_array=bool(row.terms.array)) for each in attempts]
        if position is not None and attempts:
            first, last = attempts[0], attempts[-1]
            info = replace(info, started_at_us=first.started_at_us)
            if info.state in ENDED:
                ranks = (each for each in attempts if not each.rank and each.ended_at_us)
                run_s = sum(each.ended_at_us - each.started_at_us for each in ranks) / 1e6
                info = replace(info, ended_at_us=last.ended_at_us, run_s=run_s)
        if forecasts:
            (info,) = await self._with_forecasts([info])
        if info.state == "failed" and not causes:
            causes = [cause_of(info.reason, row)]
        return JobDetails(
            **asdict(info),
            image_id=row.terms.image_id,
            directory=row.program.directory,
            env=list(row.program.env),
            workspace=row.program.workspace,
            grace_s=row.program.grace_s,
            signal=signal_text(row.program.signal),
            retries=row.terms.retries,
            cloud=row.terms.cloud,
            spread=row.terms.spread,
            ends_with=row.terms.ends_with,
            network=row.terms.network,
            rdma=row.terms.rdma,
            is_warm=row.program.is_warm,
            stated_score=row.program.score,
            is_resumable=row.terms.is_resumable,
            resume_args=list(row.program.resume_args),
            values=values_of(row.program, position),
            allow_submit=row.program.allow_submit,
            attempts=shown,
            task_states=task_states,
            causes=causes,
        )

    async def _stored_queue(self, wanted: JobFilter, limit: int) -> tuple[list[JobRow], int]:
        """Return the open jobs and their number, without the order that only a leader knows."""
        text = wanted.text or wanted.name or ""
        rows = await self.store.jobs.search_open(owner=wanted.owner or "", text=text, limit=-1)
        named = (row for row in rows if wanted.name in (None, row.name))
        rows = [row for row in named if wanted.state in ("", row.status.state)]
        return rows[:limit], len(rows)

    async def _queue(self, wanted: JobFilter, limit: int) -> tuple[list[JobRow], int]:
        """Return the first open jobs in the scheduler's order, and the number of all."""
        jobs = await self.job_controller.ready()
        if wanted == JobFilter(owner=wanted.owner):
            total = jobs.counts.total() if wanted.owner is None else jobs.counts[wanted.owner]
        else:
            named = (
                job for job in jobs.jobs.values() if wanted.name is None or job.name == wanted.name
            )
            total = sum(map(wanted.fits, named))
        ids = [job.id for job in islice(_open_in_order(jobs, wanted), min(limit, total))]
        by_id = {row.id: row for row in await self.store.jobs.by_ids(ids)}
        rows = [by_id[key] for key in ids if key in by_id and not by_id[key].status.ended_at_us]
        return rows, total - (len(ids) - len(rows))

    async def list_jobs(
        self, wanted: JobFilter, *, ended: bool, limit: int, is_leaderless: bool = False
    ) -> JobList:
        """The queue; with ``ended``, or a state that has ended, also the jobs that have."""
        read_queue = self._stored_queue if is_leaderless else self._queue
        rows, total = await read_queue(wanted, limit)
        if ended or wanted.state in ENDED:
            past, count = await self.store.job_search.ended(
                owner=wanted.owner,
                name=wanted.name,
                text=wanted.text,
                state=wanted.state,
                limit=limit - len(rows),
            )
            rows = [*(row for row in rows if row.id not in {each.id for each in past}), *past]
            total += count
        infos = sorted(self.infos_of(rows), key=lambda info: info.state != "running")
        return JobList(items=await self._with_forecasts(infos), total=max(total, len(infos)))


def _summary_of_tasks(
    row: JobRow, tasks: Sequence[TaskRow]
) -> tuple[list[tuple[JobState, str]], list[FailureCause]]:
    """Return the indexes of an array's tasks in each state, and why some of them have failed."""
    job = Job(row, tasks)
    by_state: dict[JobState, list[int]] = {}
    for index in job.array.indexes:
        by_state.setdefault(task_state(job, index), []).append(index)
    states = [(state, index_text(indexes)) for state, indexes in by_state.items()]
    return states, causes_of(row, job.tasks)


@dataclass(frozen=True, slots=True, kw_only=True)
class JobFilter:
    """Which jobs are asked for; None and empty texts do not matter."""

    owner: str | None = None
    name: str | None = None
    text: str = ""
    """A part of name, owner or id, in any case."""
    state: str = ""

    def fits(self, job: Job) -> bool:
        """Whether an open job is meant."""
        return (
            not job.has_ended
            and self.owner in (None, job.owner)
            and self.name in (None, job.name)
            and self.state in ("", job.status.state)
            and (not self.text or self.text.lower() in f"{job.name} {job.owner} {job.id}".lower())
        )


def _open_in_order(jobs: OpenJobs, wanted: JobFilter) -> Iterator[Job]:
    running = dict.fromkeys(each.job for each in jobs.running.values())
    waiting = (job for job in jobs.waiting.in_order(wanted.owner) if job not in running)
    return filter(wanted.fits, chain(running, waiting))
