"""The cluster's GPUs: who holds each, since when, until when, and how busy it is."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from msgspec.structs import replace

from hostd.clock import Clock
from hostd.config import Config
from hostd.control.usage.metrics import Metrics
from hostd.functions import Scheduler
from hostd.ids import made_at_us
from hostd.model import GPUInfo
from hostd.model.hosts import GPUHold, GPUHolder
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.store import Store

if TYPE_CHECKING:
    from hostd.model import ContainerInfo
    from hostd.scheduler.ledger import Allocation
    from hostd.store.work.job_records import JobAttemptRow, JobRow

HOLDERS = {"sandbox": "sandbox", "build": "build step", "shell": "shell", "workspace": "workspace"}
"""Who has GPUs besides functions and jobs, by the kind of its allocation."""
_OF_FIRST = ("container_id", "function", "owner", "kind", "name", "job_id", "since_us", "until_us")
UNUSED_S_MAX = 1e9
"""A guest may report any number."""


def holds_by_container(allocator: Allocator, monitor: HostMonitor) -> dict[str, list[GPUHold]]:
    """What the hosts say that their containers do with their GPUs."""
    allocations, found = allocator.ledger.allocations, dict[str, list[GPUHold]]()
    for host_id, report in monitor.reports.items():
        for each in report.gpu_holds:
            holder = allocations.get(each.container_id)
            if holder is not None and holder.host_id == host_id and each.unused_s < UNUSED_S_MAX:
                found.setdefault(holder.id, []).append(each)
    return found


@dataclass(frozen=True)
class GPUViews:
    """Shows every GPU of the cluster with the work that holds it."""

    config: Config
    store: Store
    clock: Clock
    allocator: Allocator
    monitor: HostMonitor
    dispatcher: Scheduler
    metrics: Metrics

    async def gpus(self) -> list[GPUInfo]:
        """All GPUs of the cluster and who has them, host by host."""
        ledger, reports = self.allocator.ledger, self.monitor.reports
        holds = {
            (key, e.gpu_id): e
            for key, own in holds_by_container(self.allocator, self.monitor).items()
            for e in own
        }
        containers = {each.id: each for each in self.dispatcher.containers(False)}
        holders: dict[tuple[str, str], list[GPUHolder]] = {}
        allocations = [each for each in ledger.allocations.values() if each.held.gpus]
        held = {each.id: each.held for each in allocations}
        attempts = await self._attempts([e.held.id for e in allocations if e.held.kind == "job"])
        for each in allocations:
            holder = self._holder(each, containers.get(each.id), attempts.get(each.held.id))
            for gpu_id in each.held.gpus:
                shown = _with_use(
                    holder, holds.get((each.id, gpu_id)), self.config.limits.gpu_idle_s
                )
                holders.setdefault((each.host_id, gpu_id), []).append(shown)
        found = []
        for row in await self.store.hosts.all():
            account, usage = ledger.accounts.get(row.id), self.metrics.usage(row.id)
            by_hand = reports[row.id].gpu_hand_uses if row.id in reports else ()
            # A host that is away has its GPUs still, and its jobs hold them.
            for gpu in account.host.capacity.gpus if account is not None else ():
                own = sorted(holders.get((row.id, gpu.id), ()), key=lambda each: each.since_us or 0)
                own = [replace(e, memory_mib=gpu.part_mib(held[e.container_id])) for e in own]
                info = GPUInfo(
                    id=gpu.id,
                    model=gpu.model,
                    minor=gpu.minor,
                    memory_mib=gpu.memory_mib,
                    distances=gpu.distances,
                    cuda_version=gpu.cuda_version,
                    driver_version=gpu.driver_version,
                    compute_capability=gpu.compute_capability,
                    is_simulated=gpu.is_simulated,
                    is_unified=gpu.is_unified,
                    host_id=row.id,
                    host=row.name,
                    use=usage.gpu_use.get(gpu.id) if usage is not None else None,
                    closed=account.host.closed if account is not None else "",
                    outage=reports[row.id].gpu_outages.get(gpu.id) if row.id in reports else None,
                    holders=own,
                    by_hand=[each for each in by_hand if each.gpu_id == gpu.id],
                )
                found.append(
                    replace(info, **{key: getattr(own[0], key) for key in _OF_FIRST if own})
                )
        return found

    async def _attempts(self, container_ids: list[str]) -> dict[str, tuple[JobAttemptRow, JobRow]]:
        attempts = await self.store.jobs.attempts_among(container_ids) if container_ids else []
        jobs = {job.id: job for job in await self.store.jobs.by_ids({e.job_id for e in attempts})}
        return {e.container_id: (e, jobs[e.job_id]) for e in attempts if e.job_id in jobs}

    def _holder(
        self,
        allocation: Allocation,
        container: ContainerInfo | None,
        rows: tuple[JobAttemptRow, JobRow] | None,
    ) -> GPUHolder:
        held = allocation.held
        holder = GPUHolder(
            container_id=held.id,
            function=HOLDERS.get(held.kind, held.name),
            owner=held.owner,
            kind=held.kind,
            name=held.name,
            # A new leader knows no start of what the hosts report.
            since_us=allocation.started_at_us or made_at_us(held.id, self.clock.wall_us()),
            until_us=held.ends_by_us,
        )
        if container is not None:
            call_id = container.call_id if held.kind == "job" else None
            function = f"{container.app}.{container.function}"
            return replace(holder, function=function, job_id=call_id or "")
        if rows is None:
            return holder
        attempt, job = rows
        job = job.of_task(attempt.position)
        return replace(
            holder,
            job_id=job.task_id(attempt.position),
            since_us=attempt.started_at_us,
            until_us=(attempt.began_at_us or attempt.started_at_us) + round(job.terms.time_s * 1e6),
        )


def _with_use(holder: GPUHolder, hold: GPUHold | None, idle_s: float) -> GPUHolder:
    if hold is None:
        return holder
    shown_s = hold.unused_s if hold.unused_s >= idle_s else None
    return replace(holder, memory_used_bytes=hold.memory_used_bytes, idle_s=shown_s)
