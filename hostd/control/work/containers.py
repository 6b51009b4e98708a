"""The containers of functions and of jobs together."""

from __future__ import annotations

from hostd.control.services import Services
from hostd.control.work import jobs_as_calls
from hostd.errors import NotFoundError
from hostd.ids import ContainerId
from hostd.model import ContainerInfo


async def list_containers(services: Services, *, everything: bool) -> list[ContainerInfo]:
    """Live ones, newest first; with ``everything`` then those that ended lately."""
    of_jobs = await jobs_as_calls.containers(services, everything=everything)
    of_functions = services.scheduler.containers(everything)
    if not of_jobs:
        return of_functions
    found = [*of_functions, *of_jobs]
    return sorted(found, key=lambda each: (each.state == "exited", -each.started_at_us))


async def container_info(services: Services, ref: str) -> ContainerInfo:
    """A container by its id or the beginning of that, or that of a running job.

    Raises:
        NotFoundError, ConflictError: there is none, or there are several.
    """
    try:
        return services.scheduler.container(ContainerId(ref))
    except NotFoundError:
        if (found := await jobs_as_calls.container(services, ref)) is None:
            raise
        return found


async def stop_container(services: Services, ref: str, who: str) -> ContainerInfo:
    """End a container; its input or task runs again."""
    container_id = ContainerId((await container_info(services, ref)).id)
    if await services.store.jobs.attempt(container_id) is None:
        services.scheduler.stop_container(container_id)
    else:
        reason = f"was interrupted: {who} stopped its container"
        (await services.jobs.ready()).stop(container_id, "interrupted", reason)
        await services.jobs.written()
    return await container_info(services, container_id)
