"""The containers of functions and of jobs together."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from hostd.control.work.jobs_as_calls import JobsAsCalls
from hostd.control.work.sandboxes import row_of
from hostd.control.work.single_views import SingleViews
from hostd.errors import NotFoundError
from hostd.functions import Scheduler
from hostd.ids import ContainerId
from hostd.jobs.controller import JobController
from hostd.model import ContainerInfo
from hostd.store import Store


class Location(NamedTuple):
    """Where a container of any kind runs or ran, and whose it is."""

    id: str
    host_id: str
    owner: str
    title: str
    app_id: str = ""
    """The app of a function or job, whose owner has its secrets."""


@dataclass(frozen=True)
class Containers:
    """Finds and stops the containers of functions and of jobs."""

    store: Store
    dispatcher: Scheduler
    job_controller: JobController
    jobs_as_calls: JobsAsCalls
    single_views: SingleViews

    async def locate(self, ref: str) -> Location:
        """Find the container of a function, job, sandbox or shell by the beginning of its id.

        Raises:
            NotFoundError, ConflictError: there is none, or there are several.
        """
        if ref.startswith("sb-"):
            sandbox = await row_of(self.store, ref)
            return Location(sandbox.id, sandbox.host_id, sandbox.owner, f"sandbox {sandbox.id}")
        try:
            found = await self.container_info(ref)
        except NotFoundError:
            if (row := await self.single_views.find(ref)) is None:
                raise
            key = row.container_id
            owner = (await self.store.orders.among([key]))[key].needs.held.owner
            return Location(key, row.host_id, owner, f"{row.kind} {key}")
        title = f"container {found.id} of {found.app}"
        return Location(found.id, found.host_id, found.owner, title, found.app_id)

    async def list_containers(self, *, everything: bool) -> list[ContainerInfo]:
        """Live ones, newest first; with ``everything`` then those that ended lately."""
        of_jobs = await self.jobs_as_calls.containers(everything=everything)
        of_functions = self.dispatcher.containers(everything)
        if not of_jobs:
            return of_functions
        found = [*of_functions, *of_jobs]
        return sorted(found, key=lambda each: (each.state == "exited", -each.started_at_us))

    async def container_info(self, ref: str) -> ContainerInfo:
        """A container by its id or the beginning of that, or that of a running job.

        Raises:
            NotFoundError, ConflictError: there is none, or there are several.
        """
        try:
            return self.dispatcher.container(ContainerId(ref))
        except NotFoundError:
            if (found := await self.jobs_as_calls.container(ref)) is None:
                raise
            return found

    async def stop_container(self, ref: str, who: str) -> ContainerInfo:
        """End a container; its input or task runs again."""
        container_id = ContainerId((await self.container_info(ref)).id)
        if await self.store.jobs.attempt(container_id) is None:
            self.dispatcher.stop_container(container_id)
        else:
            reason = f"was interrupted: {who} stopped its container"
            (await self.job_controller.ready()).stop(container_id, "interrupted", reason)
            await self.job_controller.written()
        return await self.container_info(container_id)
