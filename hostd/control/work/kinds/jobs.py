"""Batch jobs and their tasks in the table of kinds."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from hostd.control.access import things
from hostd.control.jobs.job_diagnosis import JobDiagnosis
from hostd.control.jobs.job_explanations import JobExplanations
from hostd.control.jobs.job_views import Found, JobViews, jobs_named, resolve_job
from hostd.control.jobs.jobs import Jobs
from hostd.control.work.kinds.kind import (
    KeepsNoFiles,
    NameMatch,
    Precedence,
    Privacy,
    Resource,
    Use,
    WorkQuery,
    not_running,
)
from hostd.errors import ConflictError, NotFoundError
from hostd.ids import ContainerId
from hostd.jobs.controller import JobController
from hostd.model import Explanation, Identity
from hostd.model.work import WorkContainer, WorkInfo
from hostd.store import Store
from hostd.store.access.rule import Thing
from hostd.store.work.job_records import JobRow

USES_MAX = 1_000
"""A guard names only a few jobs, so it need not read all of a long queue."""


@dataclass(frozen=True)
class JobKind(KeepsNoFiles):
    """Jobs, and the tasks of arrays."""

    store: Store
    controller: JobController
    jobs: Jobs
    views: JobViews
    explanations: JobExplanations
    diagnosis: JobDiagnosis

    privacy: Privacy = "listed"
    at_drain = "is stopped at the deadline, and runs again on another host"
    without_owner = "goes on"

    async def find_id(self, ref: str) -> WorkInfo | None:
        if ref.startswith("ct-"):
            return await self._of_container(ref)
        try:
            await self.store.jobs.find(ref)
        except NotFoundError:
            return None
        return await self._info(await resolve_job(self.store, ref))

    async def find_name(self, name: str, who: Identity, environment: str) -> NameMatch | None:
        is_qualified = "/" in name
        try:
            found = await resolve_job(self.store, name, who.name)
        except NotFoundError:
            return None
        except ConflictError as error:
            rows = await jobs_named(self.store, name, who.name)
            rank = Precedence.QUALIFIED_JOB if is_qualified else Precedence.OPEN_JOB
            return NameMatch(rank, error, is_own=any(row.owner == who.name for row in rows))
        if environment not in ("", found.row.environment):
            return None
        work = await self._info(found)
        if is_qualified:
            return NameMatch(Precedence.QUALIFIED_JOB, work)
        return NameMatch(Precedence.ENDED_JOB if work.has_ended else Precedence.OPEN_JOB, work)

    async def candidates(self, query: WorkQuery) -> list[WorkInfo]:
        records, owner, text, limit = self.store.jobs, query.owner, query.text, query.limit
        if query.host_id:
            rows = await records.by_ids({e.job_id for e in await records.open_on(query.host_id)})
            return await self._listed(rows)
        rows = await records.search_open(owner=owner, text=text, limit=limit)
        if query.with_ended:
            ended, _ = await self.store.job_search.ended(
                owner=owner or None, name=None, text=text, state="", limit=limit
            )
            rows += ended
        return await self._listed(rows)

    async def explain(self, work: WorkInfo) -> Explanation:
        found = await resolve_job(self.store, work.id)
        explanation = await self.explanations.explanation(found)
        if not work.containers:
            return explanation
        findings = await self.diagnosis.lines(await self.views.details_of(found, forecasts=False))
        return replace(explanation, lines=[*explanation.lines, *findings])

    async def thing(self, store: Store, work: WorkInfo) -> Thing:
        return things.of_job((await resolve_job(store, work.id)).row)

    async def log_id(self, work: WorkInfo) -> str:
        return work.named_id

    async def container(self, work: WorkInfo) -> WorkContainer:
        """Return the container of the one running task. A gang is entered at its first rank."""
        if not work.containers:
            hint = f"hostctl job open {work.id} gives a workspace with its files"
            raise not_running(work, hint if work.has_ended else "")
        attempts = await self.store.jobs.attempts_among([each.id for each in work.containers])
        if len(tasks := {each.position for each in attempts}) > 1:
            raise ConflictError(
                f"{len(tasks)} tasks of job {work.id} run", hint=f"name one: {work.id}_{min(tasks)}"
            )
        return work.containers[0]

    async def stop(self, work: WorkInfo, who: str) -> None:
        if work.named_container is None:
            await self.jobs.cancel(await resolve_job(self.store, work.id), who)
            return
        reason = f"was interrupted: {who} stopped its container"
        (await self.controller.ready()).stop(ContainerId(work.named_id), "interrupted", reason)
        await self.controller.written()

    async def uses(self, resource: Resource) -> list[Use]:
        if resource.kind == "environment":
            rows = await self.store.jobs.open_in(resource.id, limit=USES_MAX)
        else:
            rows = await self.store.jobs.open_mentioning(resource.id, limit=USES_MAX)
        rows = [row for row in rows if _refers(row, resource)]
        uses = {
            row.id: Use(work, work.containers, is_needed_later=not row.status.is_cancelled)
            for row, work in zip(rows, await self._listed(rows), strict=True)
        }
        if resource.kind == "image":
            kept = await self.store.jobs.kept_with_image(resource.id, limit=USES_MAX)
            for work in await self._listed(kept):
                remedy = f"hostctl job keep --undo {work.id}"
                uses[work.id] = Use(work, work.containers, is_needed_later=True, remedy=remedy)
        return list(uses.values())

    async def _of_container(self, ref: str) -> WorkInfo | None:
        for attempt in await self.store.jobs.attempts_like(ref):
            if attempt.kind == "job" and (row := await self.store.jobs.get(attempt.job_id)):
                work = await self._info(Found(row, attempt.position if row.terms.array else None))
                named = WorkContainer(id=attempt.container_id, host_id=attempt.host_id)
                return replace(work, named_container=named)
        return None

    async def _info(self, found: Found) -> WorkInfo:
        job = await self.views.details_of(found, forecasts=False)
        running = [
            WorkContainer(id=each.container_id, host_id=each.host_id)
            for each in job.attempts
            if each.outcome == "running"
        ]
        return replace(
            _stored_info(found.row, running),
            id=job.id,
            state=job.state,
            reason=job.reason,
            has_ended=job.ended_at_us is not None,
            page=f"/jobs/{job.id}",
        )

    async def _listed(self, rows: Sequence[JobRow]) -> list[WorkInfo]:
        running = defaultdict[str, list[WorkContainer]](list)
        for each in await self.store.jobs.unsettled() if rows else ():
            if not each.ended_at_us:
                container = WorkContainer(id=each.container_id, host_id=each.host_id)
                running[each.job_id].append(container)
        return [_stored_info(row, running[row.id]) for row in rows]


def _refers(row: JobRow, resource: Resource) -> bool:
    images = (row.terms.image_id, *row.layers)
    return resource.is_among(row.environment, images, row.program.secrets, row.program.mounts)


def _stored_info(row: JobRow, containers: list[WorkContainer]) -> WorkInfo:
    return WorkInfo(
        kind="job",
        id=row.id,
        name=row.name,
        owner=row.owner,
        state=row.status.state,
        reason=row.status.reason,
        has_ended=bool(row.status.ended_at_us),
        created_at_us=row.submitted_at_us,
        image_id=row.terms.image_id,
        containers=containers,
        page=f"/jobs/{row.id}",
    )
