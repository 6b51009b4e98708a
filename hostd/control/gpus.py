"""The cluster's GPUs: who holds each, since when, until when, and how busy it is."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from hostd.ids import made_at_us
from hostd.model import GPUInfo

if TYPE_CHECKING:
    from hostd.control.services import Services
    from hostd.model import ContainerInfo
    from hostd.scheduler.ledger import Allocation

HOLDERS = {"sandbox": "sandbox", "build": "build step", "shell": "shell"}
"""Who has GPUs besides functions and jobs, by the kind of its allocation."""


async def gpus(services: Services) -> list[GPUInfo]:
    """All GPUs of the cluster and who has them, host by host."""
    ledger = services.allocator.ledger
    holders = {
        (each.host_id, gpu): each for each in ledger.allocations.values() for gpu in each.held.gpus
    }
    containers = {each.id: each for each in services.scheduler.containers(False)}
    found = []
    for row in await services.store.hosts.all():
        account, usage = ledger.accounts.get(row.id), services.metrics.usage(row.id)
        # A host that is away has its GPUs still, and its jobs hold them.
        for gpu in account.host.capacity.gpus if account is not None else ():
            info = GPUInfo(
                id=gpu.id,
                model=gpu.model,
                minor=gpu.minor,
                host_id=row.id,
                host=row.name,
                use=usage.gpu_use.get(gpu.id) if usage is not None else None,
                closed=account.host.closed if account is not None else "",
            )
            if (holder := holders.get((row.id, gpu.id))) is not None:
                info = await _with_holder(services, info, holder, containers.get(holder.id))
            found.append(info)
    return found


async def _with_holder(
    services: Services, gpu: GPUInfo, holder: Allocation, container: ContainerInfo | None
) -> GPUInfo:
    held, jobs = holder.held, services.store.jobs
    gpu = replace(
        gpu,
        container_id=held.id,
        function=HOLDERS.get(held.kind, held.name),
        owner=held.owner,
        kind=held.kind,
        name=held.name,
        # A new leader knows no start of what the hosts report.
        since_us=holder.started_at_us or made_at_us(held.id, services.clock.wall_us()),
        until_us=held.ends_by_us,
    )
    if container is not None:
        call_id = container.call_id if held.kind == "job" else None
        return replace(gpu, function=f"{container.app}.{container.function}", job_id=call_id or "")
    attempt = await jobs.attempt(held.id) if held.kind == "job" else None
    if attempt is None or (job := await jobs.get(attempt.job_id)) is None:
        return gpu
    return replace(
        gpu,
        job_id=job.task_id(attempt.position),
        since_us=attempt.started_at_us,
        until_us=(attempt.began_at_us or attempt.started_at_us) + round(job.terms.time_s * 1e6),
    )
