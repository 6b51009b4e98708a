"""Jobs in the forms of calls, apps and containers, whose routes and commands take their ids."""

from __future__ import annotations

import pickle
import shlex
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import groupby
from typing import Literal

import msgspec
from msgspec.structs import asdict

from hostd.clock import Clock
from hostd.control.jobs.crash_warnings import crash_warnings
from hostd.control.jobs.gang_warnings import gang_warnings
from hostd.control.jobs.job_views import Found, JobViews, resolve_job
from hostd.control.storage.saves import missed_commit_warnings
from hostd.errors import (
    CancelledError,
    ContainerStartError,
    Error,
    FunctionTimeoutError,
    NotFoundError,
    OutOfMemoryError,
    to_problem,
)
from hostd.functions import CallFilter, Scheduler
from hostd.functions.explain import attempt_line
from hostd.ids import AppId, ContainerId, FunctionId
from hostd.jobs.controller import JobController
from hostd.jobs.job import ENDED, Job
from hostd.model import (
    AppInfo,
    AttemptInfo,
    CallDetails,
    CallInfo,
    CallInputs,
    ContainerInfo,
    DurableCall,
    Explanation,
    FunctionDefinition,
    FunctionInfo,
    FunctionSpec,
    InputState,
    VolumeMount,
)
from hostd.model.apps import JOB_MODULE
from hostd.model.calls import AttemptOutcome
from hostd.model.jobs import JobAttemptInfo, JobDetails, JobInfo, JobOutcome, JobState
from hostd.runtime import Runtime
from hostd.scheduler.reasons import ordinal
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow, JobRow, app_id_of
from hostd.store.work.jobs import TaskStatus
from hostd.units import spell_microseconds as span
from hostd.units import spell_start

LISTED_MAX = 200
"""Of the latest jobs, among apps and among ended containers."""
TAG_CHARS_MAX = 256
_STATES: tuple[JobState, ...] = ("queued", "held", "running", "succeeded", "failed", "cancelled")
_OUTCOMES: dict[JobOutcome, AttemptOutcome] = {
    "out_of_memory": "failed",
    "preempted": "interrupted",
    "requeued": "interrupted",
    "stopped": "interrupted",
}
_SUCCESS = b"c%s\nExitStatus\n)R." % JOB_MODULE.encode()
"""A pickle of ``ExitStatus()``, written by hand: the daemon does not import the SDK."""


async def find(store: Store, ref: str) -> Found | None:
    """The job of an id, or of its app's id; None also for one that is a call anyway."""
    try:
        row, position = await store.jobs.find("fc" + ref[2:] if ref.startswith("ap-") else ref)
        if position is not None:
            return await resolve_job(store, ref)
    except NotFoundError:
        return None
    return None if row.terms.function_id else Found(row)


def _function_id(job_id: str) -> FunctionId:
    return FunctionId("fu" + job_id[2:])


# --- calls ----------------------------------------------------------------------------------------


def _sentence(job: JobInfo, now_us: int) -> str:
    """Without its subject."""
    if job.state in ENDED:
        took = f", after {span(round(job.run_s * 1e6))}" if job.run_s else ""
        return f"{job.reason or job.state}{took}"
    if job.state == "running":
        where = f" on {', '.join(job.hosts)}" if job.hosts else ""
        remark = job.reason if job.remark is None else job.remark
        runs = f"runs for {span(round((job.run_s or 0) * 1e6))}{where}"
        return f"{runs}; {remark}" if remark else runs
    place = f" ({ordinal(job.place)} in the queue)" if job.place else ""
    return f"is {job.state} for {span(now_us - job.submitted_at_us)}{place}: {job.reason}"


def _error(row: JobRow, subject: str, task: TaskStatus | JobInfo) -> Error:
    text = f"job {subject} {task.reason}"
    if task.state == "cancelled":
        return CancelledError(text)
    if task.outcome == "timed_out":
        return FunctionTimeoutError(
            text, hint="give it a longer --time", timeout_s=row.terms.time_s
        )
    return OutOfMemoryError(text) if task.outcome == "out_of_memory" else ContainerStartError(text)


def _problem(row: JobRow, job: JobInfo) -> dict[str, object] | None:
    if job.state not in ("failed", "cancelled"):
        return None
    problem = to_problem(_error(row, job.name, job))
    if job.outcome == "failed" and job.exit_status is not None:
        problem |= {"code": "remote_raised", "title": "remote raised", "exit_code": job.exit_status}
    return problem


@dataclass(frozen=True)
class JobsAsCalls:
    """Shows jobs in the form of apps, calls and containers."""

    store: Store
    clock: Clock
    runtime: Runtime
    dispatcher: Scheduler
    job_controller: JobController
    job_views: JobViews

    def _call(self, row: JobRow, job: JobInfo) -> CallInfo:
        """A cancelled call has ended at once, whatever its container still does."""
        now_us = self.clock.wall_us()
        if row.status.is_cancelled and job.state not in ENDED:
            ended = {"state": "cancelled", "reason": row.status.reason, "ended_at_us": now_us}
            job = msgspec.structs.replace(job, **ended)
        jobs = self.job_controller.current
        live = jobs.jobs.get(row.id) if jobs is not None and job.state == "running" else None
        attempt = next(jobs.attempts_of(live), None) if jobs is not None and live else None
        return CallInfo(
            id=job.id,
            app_id=row.app_id,
            function_id=_function_id(row.id),
            function=job.name,
            kind="map" if job.array and job.id == row.id else "unary",
            state="queued" if job.state == "held" else job.state,
            created_at_us=job.submitted_at_us,
            finished_at_us=job.ended_at_us,
            inputs_total=sum(job.tasks.values()),
            inputs_done=job.tasks.get("succeeded", 0) + job.tasks.get("failed", 0),
            inputs_failed=job.tasks.get("failed", 0),
            start="cold" if job.started_at_us else None,
            container_id=attempt.row.container_id if attempt else None,
            error=_problem(row, job),
            why=_sentence(job, now_us),
            owner=job.owner,
        )

    async def _phases_us(self, job: JobDetails) -> dict[str, int]:
        """Of the first task that has started, up to the end of its last attempt, or until now."""
        own = [
            each for each in job.attempts if each.index == job.attempts[0].index and not each.rank
        ]
        last = await self.store.jobs.attempt(own[-1].container_id) if own else None
        if last is None:
            return {}
        before_us = (own[-2].ended_at_us or 0) if own[1:] else job.submitted_at_us
        ended_us = last.ended_at_us or self.clock.wall_us()
        if not job.array and job.ended_at_us:
            ended_us = job.ended_at_us
        moments = before_us, last.started_at_us, last.began_at_us, ended_us
        phases, at_us = {}, job.submitted_at_us
        for name, end_us in zip(
            ("earlier_attempts", "queue", "place", "run"), moments, strict=True
        ):
            if (end_us := min(end_us, ended_us)) > at_us:
                phases[name], at_us = end_us - at_us, end_us
        return phases

    async def call_details(self, found: Found) -> CallDetails:
        """A job as a call."""
        job = await self.job_views.details_of(found, forecasts=False)
        row = await self.store.jobs.get(found.row.id) or found.row
        fields = asdict(self._call(row, job))
        fields["phases_us"] = await self._phases_us(job)
        if job.attempts and not (job.array and found.position is None):
            fields["container_id"] = [e for e in job.attempts if not e.rank][-1].container_id
        return CallDetails(**fields, attempts=[_attempt(each) for each in job.attempts])

    async def explanation(self, found: Found) -> Explanation:
        """Why a job is where it is."""
        job, now_us = await self.job_views.details_of(found), self.clock.wall_us()
        lines = [f"{state}: tasks {indexes}" for state, indexes in job.task_states]
        lines += [f"warning: {e}" for e in (await crash_warnings(self.store, [job])).values()]
        of_gang = (await gang_warnings(self.store, [job])).get(job.id, ())
        lines += [f"warning: {each}" for each in of_gang]
        missed = await missed_commit_warnings(self.store, [job.id])
        lines += [f"warning: {each}" for each in missed.values()]
        for cause in job.causes:
            if cause.tasks:
                which = f"{cause.count:,} tasks" if cause.count > 1 else "1 task"
                lines.append(f"{which} ({cause.tasks}) {cause.reason}")
            if cause.hint:
                lines.append(f"hint: {cause.hint}")
        if job.stalled_s is not None:
            lines.append(f"hint: hostctl logs {job.id} shows what it did last")
        if not job.is_warm and (times_us := await self.store.job_import_times.of(found.row.id)):
            imports, run = map(span, times_us)
            lines.append(
                f"hint: imports took {imports} of {'a task' if job.array else 'its run'} of {run};"
                " hostctl submit --warm does them once for all such jobs on a host"
            )
        if (start := job.start) is not None:
            latest_s = (start.latest_us - now_us) / 1e6 if start.latest_us else None
            if when := spell_start((start.earliest_us - now_us) / 1e6, latest_s):
                lines.append(f"it may start {when}" + (f", {start.cause}" if start.cause else ""))
        attempts = [_attempt(each) for each in job.attempts]
        notable = [each for each in job.attempts if not job.array or each.outcome != "succeeded"]
        lines += [attempt_line(_attempt(e), is_map=False, part=_part(e)) for e in notable[:20]]
        if job.state not in ENDED:
            request_id = job.id if found.position in found.row.terms.of_tasks else found.row.id
            lines += self.job_views.allocator.preemption_notes(request_id)
        phases_us = await self._phases_us(job)
        return Explanation(
            id=job.id,
            sentence=f"{job.id} {job.name} {_sentence(job, now_us)}",
            lines=lines,
            phases_us=phases_us,
            wall_us=sum(phases_us.values()),
            attempts=attempts,
        )

    async def _latest(self, wanted: CallFilter, limit: int) -> list[JobRow]:
        states = [each for each in _STATES if wanted.state in ("", each.replace("held", "queued"))]
        # Every job of hostd 0.1.0 is a call of a function that is named so.
        text = "" if wanted.function == "job" else wanted.function
        rows: list[JobRow] = []
        for has_ended in (False, True) if wanted.before is None else (True,):
            if chosen := [each for each in states if (each in ENDED) == has_ended]:
                before_us = wanted.before[0] if wanted.before else 2**62
                rows += await self.store.jobs.latest(
                    has_ended=has_ended, states=chosen, text=text, before_us=before_us, limit=limit
                )
        return [row for row in rows if not row.terms.function_id]

    async def calls(self, wanted: CallFilter, *, limit: int) -> list[CallInfo]:
        """The latest open jobs and the latest ended ones, at most so many of each."""
        rows = await self._latest(wanted, limit)
        return [self._call(*each) for each in zip(rows, self.job_views.infos_of(rows), strict=True)]

    async def inputs(self, found: Found) -> CallInputs:
        """The tasks of a job, in their order."""
        job = Job(found.row, await self.store.jobs.tasks([found.row.id]))
        indexes = job.array.indexes if found.position is None else [found.position]
        names: dict[JobState, InputState] = {"running": "running", "succeeded": "succeeded"}
        names |= {"failed": "failed", "cancelled": "failed"}
        states = (names.get(job.task(each).state, "queued") for each in indexes)
        runs = [(state, sum(1 for _ in same)) for state, same in groupby(states)]
        return CallInputs(id=found.id, total=len(indexes), runs=runs)

    async def results(
        self, found: Found, first: int, end: int | None
    ) -> tuple[DurableCall, list[tuple[int, str, Sequence[bytes]]]]:
        """How far a job is, and place, status and fields of each of its tasks that has a result."""
        row = await self.store.jobs.get(found.row.id) or found.row
        job = Job(row, await self.store.jobs.tasks([row.id]))
        indexes = job.array.indexes if found.position is None else [found.position]
        tasks = [job.task(each) for each in indexes]
        is_over = row.status.is_cancelled or all(task.state in ENDED for task in tasks)
        cancelled = next((task for task in tasks if task.state == "cancelled"), None)
        problem = None
        if is_over and (cancelled or any(task.state not in ENDED for task in tasks)):
            reason = cancelled.reason if cancelled else row.status.reason
            problem = to_problem(CancelledError(f"job {row.name} {reason}"))
        answered = [
            (n, task) for n, task in enumerate(tasks) if task.state in ("succeeded", "failed")
        ]
        call = DurableCall(
            id=found.id,
            inputs=len(tasks),
            is_last=True,
            answered=len(answered),
            has_ended=is_over,
            problem=problem,
        )
        wanted = (each for each in answered if first <= each[0] and (end is None or each[0] < end))
        return call, [(at, *_result(row, task)) for at, task in wanted]

    async def apps(self) -> list[AppInfo]:
        """The latest jobs, open ones first."""
        return [app_of(row) for row in await self._latest(CallFilter(), LISTED_MAX)]

    # --- containers -------------------------------------------------------------------------------

    def _container(self, row: JobRow, attempt: JobAttemptRow) -> ContainerInfo:
        here = None
        with suppress(Error):  # It is on another host, is not made yet, or has ended.
            here = None if attempt.ended_at_us else self.runtime.container(attempt.container_id)
        usage = here.usage() if here is not None else None
        state: Literal["starting", "busy", "stopping", "exited"] = "starting"
        if attempt.ended_at_us or attempt.stop:
            state = "exited" if attempt.ended_at_us else "stopping"
        elif attempt.began_at_us:
            state = "busy"
        return ContainerInfo(
            id=attempt.container_id,
            function_id=_function_id(row.id),
            function="job",
            app_id=app_id_of(row.id),
            app=row.name,
            image_id=row.terms.image_id,
            state=state,
            started_at_us=attempt.started_at_us,
            inputs_done=int(attempt.outcome == "succeeded"),
            host_id=attempt.host_id,
            pid=here.pid if here is not None else None,
            memory_bytes=usage.memory_bytes if usage is not None else None,
            cpu_s=usage.cpu_s if usage is not None else attempt.cpu_s or None,
            call_id=None if attempt.ended_at_us else row.id,
            reason=attempt.reason or attempt.stop_reason,
            owner=row.owner,
            gang_id=attempt.gang.id if attempt.gang else msgspec.UNSET,
            rank=attempt.rank if attempt.gang else msgspec.UNSET,
        )

    async def _containers(self, attempts: Sequence[JobAttemptRow]) -> list[ContainerInfo]:
        rows = await self.store.jobs.by_ids({each.job_id for each in attempts})
        by_id = {row.id: row for row in rows}
        return [self._container(by_id[e.job_id], e) for e in attempts if e.job_id in by_id]

    async def containers(self, *, everything: bool) -> list[ContainerInfo]:
        """Those of running attempts; with ``everything`` also of the latest that have ended."""
        records = self.store.jobs
        found = [each for each in await records.unsettled() if not each.ended_at_us]
        if everything:
            found += await records.last_ended(LISTED_MAX)
        return await self._containers(found)

    async def container(self, container_id: str) -> ContainerInfo | None:
        """Return a container by its whole id, if it is a job's."""
        attempts = await self.store.jobs.attempts_among([container_id])
        return next(iter(await self._containers(attempts)), None)

    async def admit(self, caller: ContainerId) -> None:
        """Let the code of a job use the API as that of a function does, for as long as it runs."""
        known = self.dispatcher.job_containers
        jobs = self.job_controller.current
        if jobs is not None:
            for each in known.keys() - jobs.running.keys():
                del known[each]
        if self.dispatcher.has_container(caller):
            return
        attempt = await self.store.jobs.attempt(caller)
        if attempt is None or attempt.ended_at_us:
            return
        if (row := await self.store.jobs.get(attempt.job_id)) is not None:
            mounts, image_id = list(row.program.mounts), row.terms.image_id
            definition = FunctionDefinition(
                id=_function_id(row.id),
                app_id=AppId(row.app_id),
                spec=FunctionSpec(
                    name=row.name,
                    image_id=image_id,
                    mounts=mounts,
                    secrets=list(row.program.secrets),
                ),
                layers=row.layers,
                environment=row.environment,
                given=frozenset(each.volume_id for each in mounts if isinstance(each, VolumeMount)),
            )
            known[caller] = definition, row.owner


def _part(attempt: JobAttemptInfo) -> str:
    """Name the task and the rank of an attempt, if its job has several."""
    numbers = {"task": attempt.index, "rank": attempt.rank}
    return ", ".join(f"{word} {n}" for word, n in numbers.items() if isinstance(n, int))


def _attempt(each: JobAttemptInfo) -> AttemptInfo:
    return AttemptInfo(
        input=each.index or 0,
        number=each.number,
        host_id=each.host_id,
        host=each.host,
        container_id=each.container_id,
        started_at_us=each.started_at_us,
        ended_at_us=each.ended_at_us,
        outcome=_OUTCOMES.get(each.outcome, each.outcome),  # type: ignore[arg-type]  # the others are alike
        reason=each.reason,
        waits_until_us=each.waits_until_us,
    )


def _result(row: JobRow, task: TaskStatus) -> tuple[Literal["ok", "raised", "failed"], list[bytes]]:
    """As ``hostd.sdk.job.run`` would have answered."""
    if task.state == "succeeded":
        return "ok", [_SUCCESS]
    if task.outcome not in ("failed", "out_of_memory") or task.exit_status is None:
        return "failed", [msgspec.json.encode(to_problem(_error(row, row.name, task)))]
    program = row.program.command[0]
    arguments = pickle.dumps((task.exit_status, program), 0)[:-1]
    record = b"(Vexception\nc%s\nCommandFailed\n%sRd." % (JOB_MODULE.encode(), arguments)
    message = f"{program} {task.reason}".encode()
    return "raised", [f"{JOB_MODULE}.CommandFailed".encode(), message, message, record]


# --- apps -----------------------------------------------------------------------------------------


def app_of(row: JobRow) -> AppInfo:
    """A job as a detached app with one function."""
    status, counts = row.status, row.status.counts
    is_over = status.ended_at_us or status.is_cancelled
    function = FunctionInfo(
        id=_function_id(row.id),
        name="job",
        app_id=row.app_id,
        image_id=row.terms.image_id,
        containers=counts.get("running", 0),
        inputs_queued=counts.get("queued", 0) + counts.get("held", 0),
        inputs_running=counts.get("running", 0),
    )
    return AppInfo(
        id=row.app_id,
        name=row.name,
        state="stopped" if is_over else "running",
        created_at_us=row.submitted_at_us,
        functions=[function],
        reason=f"its job {status.reason}" if is_over else "",
        kind="detached",
        environment=row.environment,
        tags={"command": shlex.join(row.program.command)[:TAG_CHARS_MAX]},
        version=1,
        owner=row.owner,
    )
