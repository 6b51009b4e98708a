"""Makes the runs of a job's schedule, as copies of its template (``functions/schedules.py``)."""

from __future__ import annotations

import secrets
from dataclasses import dataclass

from msgspec.structs import replace

from hostd.control.access.job_rights import JobRights
from hostd.control.jobs.job_views import resolve_job
from hostd.control.jobs.jobs import Jobs
from hostd.control.pipelines.submission import with_inputs
from hostd.errors import (
    ConflictError,
    InvalidError,
    NotFoundError,
    PermissionDeniedError,
    QuotaExceededError,
)
from hostd.functions.calendar import local_time
from hostd.jobs.options import parse_array
from hostd.store import Store
from hostd.store.pipelines.pipeline_jobs import AddPipelineJob
from hostd.store.pipelines.schedule_runs import RecordFire
from hostd.store.work.job_records import JobRow
from hostd.store.work.jobs import JobStatus

_REFUSALS = (ConflictError, InvalidError, NotFoundError, PermissionDeniedError, QuotaExceededError)


@dataclass(frozen=True)
class ScheduledJobs:
    """Submits a run with the rights and limits that its owner has at that time."""

    store: Store
    jobs: Jobs
    rights: JobRights

    async def start(self, fire: RecordFire, request_id: str = "") -> None:
        """Add the run with its record. One that is refused is added as a job that has failed."""
        template = (await resolve_job(self.store, fire.function_id)).row
        run, open_jobs = _run_of(template, fire), await self.jobs.job_controller.ready()
        try:
            self.jobs.check_count(open_jobs, run.owner)
            self.jobs.time_limit_s(run.terms.time_s)
            role = await self.rights.role_of(run.owner, run.terms, run.program)
            await self.rights.check(run.owner, role, run.terms, run.program)
            reads_all = self.rights.is_exempt(role)
            run = await with_inputs(self.store, run, template.program.inputs, reads_all=reads_all)
            run = await self.jobs.shared_directories.renew(run, template.id)
        except _REFUSALS as error:
            status = JobStatus(
                state="failed",
                is_cancelled=True,  # This stands for the tasks, which have no rows.
                ended_at_us=fire.at_us,
                reason=f"could not be submitted: {error.text}",
                counts={"failed": run.status.counts["queued"]},
            )
            # As a template that has ended, it cannot be rerun without its checks and inputs.
            run = replace(run, status=status, terms=template.terms)
        await self.store.propose_once(run, request_id, run.id)
        await self.jobs.job_controller.catch_up()

    async def waits_for_input(self, template_id: str, due_us: int) -> bool:
        """Return whether the run of another schedule, which this run reads, has yet to start."""
        for each in (await resolve_job(self.store, template_id)).row.program.inputs:
            source = await self.store.schedules.successor(each.job)
            runs = await self.store.schedule_runs.between(source, 0, due_us, limit=1)
            if source != template_id and runs and runs[0].state == "waiting":
                return True
        return False

    async def cancel(self, job_id: str, who: str) -> None:
        """Cancel a run."""
        await self.jobs.cancel(await resolve_job(self.store, job_id), who)

    async def end_replaced(self, template_id: str) -> None:
        """Cancel the scheduled job whose schedule a new one has taken over. Its runs go on."""
        for job_id in await self.store.schedules.open_predecessors(template_id):
            await self.cancel(job_id, f"its replacement {template_id}")


def _run_of(template: JobRow, fire: RecordFire) -> AddPipelineJob:
    schedule, program = template.terms.schedule, template.program
    assert schedule is not None, template.id
    due = local_time(schedule, fire.due_at_us)
    tasks = len(parse_array(template.terms.array).indexes)
    slurm = program.slurm and replace(program.slurm, key=secrets.token_hex(32))
    return AddPipelineJob(
        at_us=fire.at_us,
        id=fire.call_id,
        name=f"{template.name[:50]}-{due:%Y%m%d-%H%M}",
        owner=template.owner,
        environment=template.environment,
        terms=replace(template.terms, schedule=None),
        program=replace(
            program,
            slurm=slurm,
            inputs=(),
            template_id=template.id,
            due_time=due.isoformat(timespec="seconds"),
        ),
        layers=template.layers,
        numbers=tasks if slurm else 1,
        status=JobStatus(
            priority=template.status.priority, is_released=True, counts={"queued": tasks}
        ),
        fire=fire,
    )
