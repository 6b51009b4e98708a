"""The containers of jobs: how lists show them, and what their code may ask of the API."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal

import msgspec

from hostd.errors import (
    Error,
)
from hostd.functions import Scheduler
from hostd.ids import AppId, ContainerId, FunctionId
from hostd.jobs.controller import JobController
from hostd.model import (
    AppInfo,
    ContainerInfo,
    FunctionDefinition,
    FunctionSpec,
    VolumeMount,
)
from hostd.runtime import Runtime
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow, JobRow, app_id_of

LISTED_MAX = 200
"""A list shows at most this many containers that have ended."""


def function_id_of(job_id: str) -> FunctionId:
    """Return the id under which the dispatcher knows the code of a job."""
    return FunctionId("fu" + job_id[2:])


async def job_of_app(store: Store, app_id: str) -> JobRow | None:
    """Return the job whose containers have this whole id as their app's."""
    return await store.jobs.get("fc" + app_id[2:]) if app_id.startswith("ap-") else None


def app_of(row: JobRow) -> AppInfo:
    """Return the app to which the containers of a job belong. It has no functions.

    The SDK in a job asks for it before it calls a deployed function. No list of apps has it.
    """
    return AppInfo(
        id=row.app_id,
        name=row.name,
        state="stopped" if row.status.ended_at_us else "running",
        created_at_us=row.submitted_at_us,
        functions=[],
        kind="detached",
        environment=row.environment,
        owner=row.owner,
    )


@dataclass(frozen=True)
class JobContainers:
    """Describes the containers of jobs, and admits their code to the API."""

    store: Store
    runtime: Runtime
    dispatcher: Scheduler
    job_controller: JobController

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
            function_id=function_id_of(row.id),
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
                id=function_id_of(row.id),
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
