"""Works out which architectures can take the work that an image is built for."""

from __future__ import annotations

from dataclasses import dataclass, replace

from hostd.build.targets import Targets
from hostd.control.work.placer import Placer
from hostd.model import HostMount
from hostd.model.images import WorkNeeds
from hostd.peer.people import is_beyond_loopback
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.scheduler.request import (
    NO_CLOUD,
    AllocationRequest,
    CloudWish,
    Constraints,
    Demand,
    volume_ids_of,
    written_ids_of,
)


@dataclass(frozen=True)
class BuildTargets:
    """Used on the leader."""

    allocator: Allocator
    monitor: HostMonitor
    placer: Placer

    async def of_work(self, work: WorkNeeds | None, owner: str) -> Targets:
        """Return the targets for a client's description of its work, or else for any work."""
        request = self._request(work or WorkNeeds(), owner)
        if work is not None and work.kind == "workspace" and not work.gpu:
            # It can borrow only the GPUs of its own host, so it goes to a host that has some.
            borrowing = replace(request, demand=replace(request.demand, gpu=("ANY:1",)))
            if not (work.hosts or work.labels) and self.allocator.architectures_for(borrowing):
                request = borrowing
        return await self.of_request(request, is_binding=work is not None)

    async def of_request(self, request: AllocationRequest, *, is_binding: bool = True) -> Targets:
        """Return the targets for a request. One that no host can take is refused later."""
        if request.constraints.hosts or request.constraints.labels or request.demand.gpu:
            await self.monitor.hear_from_new_hosts()
        allocator = self.allocator
        known = allocator.architecture_fit.native
        if able := allocator.architectures_for(request):
            usable = allocator.architectures_for(request, with_all=True) if is_binding else ()
            return Targets(tuple(able), known, frozenset(usable))
        able = allocator.architectures_for(self._request(WorkNeeds(), request.owner))
        return Targets(tuple(able), known) if able else Targets()

    def _request(self, work: WorkNeeds, owner: str) -> AllocationRequest:
        has_directories = any(isinstance(each, HostMount) for each in work.mounts)
        is_chosen = work.gpu or work.hosts or work.labels
        needs_leader = (work.kind == "shell" and has_directories and not is_chosen) or (
            work.has_tunnels and not is_beyond_loopback(self.placer.web_listen)
        )
        stays_in_lab = has_directories or work.has_tunnels or work.kind == "workspace"
        return AllocationRequest(
            id="",
            kind=work.kind,
            owner=owner,
            name="",
            submitted_at_us=0,
            demand=Demand(cpu=work.cpu, memory_mib=work.memory_mib, gpu=tuple(work.gpu)),
            constraints=Constraints(
                hosts=tuple(work.hosts),
                labels=tuple(work.labels.items()),
                only_host=self.placer.cluster.host_id if needs_leader else None,
                is_spread=work.spread,
            ),
            cloud=NO_CLOUD if stays_in_lab else CloudWish(work.cloud, tuple(work.regions)),
            count=work.nodes,
            volume_ids=volume_ids_of(work.mounts),
            written_ids=written_ids_of(work.mounts),
        )
