"""What ``hostctl explain`` says about a job: where it is, why, and where its time went."""

from __future__ import annotations

from dataclasses import dataclass

from hostd.clock import Clock
from hostd.control.jobs.crash_warnings import crash_warnings
from hostd.control.jobs.gang_warnings import gang_warnings
from hostd.control.jobs.job_containers import function_id_of
from hostd.control.jobs.job_views import Found, JobViews, resolve_job
from hostd.functions.explain import attempt_line
from hostd.jobs.job import ENDED
from hostd.model import (
    AttemptInfo,
    CallDetails,
    Explanation,
)
from hostd.model.calls import AttemptOutcome
from hostd.model.jobs import JobAttemptInfo, JobDetails, JobInfo, JobOutcome
from hostd.scheduler.reasons import ordinal
from hostd.shared.units import spell_microseconds as span
from hostd.shared.units import spell_start
from hostd.store import Store

_OUTCOMES: dict[JobOutcome, AttemptOutcome] = {
    "out_of_memory": "failed",
    "preempted": "interrupted",
    "requeued": "interrupted",
    "stopped": "interrupted",
}


def _sentence(job: JobInfo, now_us: int) -> str:
    """Return what a job is doing, as a sentence without its subject."""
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


@dataclass(frozen=True)
class JobExplanations:
    """Explains jobs and their tasks."""

    store: Store
    clock: Clock
    job_views: JobViews

    async def explanation(self, found: Found) -> Explanation:
        """Why a job is where it is."""
        job, now_us = await self.job_views.details_of(found), self.clock.wall_us()
        lines = [f"{state}: tasks {indexes}" for state, indexes in job.task_states]
        lines += [f"warning: {e}" for e in (await crash_warnings(self.store, [job])).values()]
        of_gang = (await gang_warnings(self.store, [job])).get(job.id, ())
        lines += [f"warning: {each}" for each in of_gang]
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

    async def brief_record(self, ref: str) -> CallDetails:
        """Return the state of a job in the record of a call.

        ``hostctl stop`` and ``hostctl explain`` in a running workspace may ask the route of calls
        for it, and the routes that running containers use only grow.

        Raises:
            NotFoundError: no job has this id.
        """
        await self.store.jobs.find(ref)  # The route takes no names.
        found = await resolve_job(self.store, ref)
        job = await self.job_views.details_of(found, forecasts=False)
        return CallDetails(
            id=job.id,
            app_id=found.row.app_id,
            function_id=function_id_of(found.row.id),
            function=job.name,
            kind="map" if job.array and found.position is None else "unary",
            state="queued" if job.state == "held" else job.state,
            created_at_us=job.submitted_at_us,
            finished_at_us=job.ended_at_us,
            inputs_total=sum(job.tasks.values()),
            inputs_done=job.tasks.get("succeeded", 0) + job.tasks.get("failed", 0),
            inputs_failed=job.tasks.get("failed", 0),
            why=f"it is a job; see hostctl job show {job.id}",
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
