"""The containers of all kinds of work, as ``hostctl ps`` and the routes of containers see them."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import Literal, NamedTuple

from hostd.control.jobs.job_containers import JobContainers
from hostd.control.work.index import WorkIndex
from hostd.control.work.kinds.kind import WorkQuery
from hostd.errors import ConflictError, Error, NotFoundError
from hostd.functions import Scheduler
from hostd.ids import ContainerId, made_at_us
from hostd.model import ContainerInfo, Identity
from hostd.model.work import WORK_KINDS, WorkContainer, WorkInfo
from hostd.runtime import Runtime

_WITH_OWN_RECORDS = ("job", "call", "app", "model")
"""The kinds that describe their containers themselves, with inputs and ranks."""
_STATES: dict[str, Literal["starting", "stopping"]] = {
    "starting": "starting",
    "stopping": "stopping",
}


class Location(NamedTuple):
    """Where a container runs or ran, and the work that it belongs to."""

    id: str
    host_id: str
    work: WorkInfo


@dataclass(frozen=True)
class Containers:
    """Finds, lists and describes containers."""

    index: WorkIndex
    runtime: Runtime
    dispatcher: Scheduler
    job_containers: JobContainers

    async def locate(self, ref: str) -> Location:
        """Find a container by the beginning of its id, or by the id of the work that runs in it.

        Raises:
            NotFoundError: there is none, or the work has no single container.
            ConflictError: several ids begin with it.
        """
        if (work := await self.index.find_id(ref)) is None:
            noun = "sandbox" if ref.startswith("sb-") else "container"
            raise NotFoundError(f"{noun} {ref:.80} does not exist, or ended long ago")
        if (named := work.named_container) is not None:
            return Location(named.id, named.host_id, work)
        try:
            container = await self.index.kind_of(work).container(work)
        except ConflictError as error:
            raise NotFoundError(error.text, hint=error.hint) from None
        # A call's container belongs to the app, whose owner's secrets are in it.
        return await self.locate(container.id)

    async def list_containers(self, *, everything: bool) -> list[ContainerInfo]:
        """Live ones, newest first; with ``everything`` then those that ended lately."""
        of_jobs = await self.job_containers.containers(everything=everything)
        of_functions = self.dispatcher.containers(everything)
        return _sorted([*of_functions, *of_jobs]) if of_jobs else of_functions

    async def of_all_kinds(self, who: Identity, *, everything: bool) -> list[ContainerInfo]:
        """Return the containers of functions and jobs, and the running ones of all other work."""
        kinds = [each for each in WORK_KINDS if each not in _WITH_OWN_RECORDS]
        others = [
            self._described(work, container)
            for work in await self.index.search(WorkQuery(), who, kinds)
            for container in work.containers
        ]
        return _sorted([*await self.list_containers(everything=everything), *others])

    async def info_of(self, found: Location) -> ContainerInfo:
        """Describe a container."""
        if found.work.kind not in _WITH_OWN_RECORDS:
            return self._described(found.work, WorkContainer(id=found.id, host_id=found.host_id))
        of_job = await self.job_containers.container(found.id)
        return of_job or self.dispatcher.container(ContainerId(found.id))

    def _described(self, work: WorkInfo, container: WorkContainer) -> ContainerInfo:
        runs, here = container in work.containers, None
        with suppress(Error):  # It is on another host, or is not made yet.
            here = self.runtime.container(container.id) if runs else None
        usage = here.usage() if here is not None else None
        return ContainerInfo(
            id=container.id,
            function_id="",
            function=work.kind,
            app_id="",
            app=work.name or work.kind,
            image_id=work.image_id,
            state=_STATES.get(work.state, "busy") if runs else "exited",
            started_at_us=made_at_us(container.id[container.id.rfind("-") :], work.created_at_us),
            inputs_done=0,
            host_id=container.host_id,
            pid=here.pid if here is not None else None,
            memory_bytes=usage.memory_bytes if usage is not None else None,
            cpu_s=usage.cpu_s if usage is not None else None,
            reason=work.reason,
            owner=work.owner,
            page=work.page,
        )


def _sorted(found: list[ContainerInfo]) -> list[ContainerInfo]:
    return sorted(found, key=lambda each: (each.state == "exited", -each.started_at_us))
