"""Sandboxes, build steps and shells as allocation requests: what each needs, and which hosts suit.

They wait in the scheduler's one queue, with functions' containers. Used on the leader.
"""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from msgspec.structs import replace

from hostd.build.progress import STALL_S
from hostd.clock import Clock
from hostd.control.work.gpu_wait import explain_gpu_wait
from hostd.errors import NoCapacityError
from hostd.ids import HostId, ImageId, is_guest, new_id
from hostd.model import HostMount, SandboxRequest, ShellRequest
from hostd.model.allocations import AllocationKind
from hostd.model.workspaces import CONTAINER_PREFIX, GPU_RUN_PREFIX, WorkspaceRequest
from hostd.peer.people import is_beyond_loopback
from hostd.runtime.placed import Placed, Requester
from hostd.scheduler.bound_to_lab import cloud_mode, wish_of
from hostd.scheduler.feasible import matches
from hostd.scheduler.gpus import choose_first
from hostd.scheduler.ledger import Host
from hostd.scheduler.loop import Allocator
from hostd.scheduler.private_data import PrivateData, secrets_in, with_secrets
from hostd.scheduler.reasons import ordinal
from hostd.scheduler.request import (
    NO_CLOUD,
    SLOTS,
    AllocationRequest,
    CloudWish,
    Constraints,
    Demand,
    Tier,
    directories_of,
    volume_ids_of,
    written_ids_of,
)

if TYPE_CHECKING:
    from hostd.peer import Cluster

SANDBOX_WAIT_S = 3_600.0
"""In the queue; heartbeats keep its client waiting."""
WORKSPACE_WAIT_S = 120.0
WAIT_S = 3_000.0
"""In the queue, for a step or a shell; a client waits an hour for the next line of a build."""
GPU_RUN_WAIT_S = 7 * 86_400.0
"""The same for a command that borrows GPUs, which may wait behind long jobs."""
NAME_CHARACTERS_MAX = 60
_PREFIXES: dict[AllocationKind, str] = {"sandbox": "sb", "build": "bs", "shell": "ct"}


def _private_data(owner: str, wanted: SandboxRequest | ShellRequest) -> PrivateData | None:
    has_identity = isinstance(wanted, SandboxRequest) and wanted.identity_token
    secrets = secrets_in(wanted.secrets, wanted.mounts, has_identity=has_identity)
    return with_secrets(owner, wanted.hosts, secrets)


@dataclass(frozen=True, slots=True, kw_only=True)
class Placer:
    """Each method gives an allocation for a block, and raises what ``Allocator.allocate`` does."""

    allocator: Allocator
    cluster: Cluster
    clock: Clock
    web_listen: str
    wanted: dict[str, SandboxRequest | ShellRequest] = field(default_factory=dict)
    """What each sandbox and shell that is being placed has asked for, by its id."""

    def sandbox(
        self,
        requester: Requester,
        wanted: SandboxRequest,
        image: ImageId,
        origin: HostId | None,
        *,
        waited_s: float = 0.0,
        has_colleagues: bool = False,
    ) -> AbstractAsyncContextManager[Placed]:
        """For a sandbox. If the block ends well, it lasts for as long as its host reports it.

        Args:
            origin: where the snapshot of memory was taken that it goes on from.
            waited_s: it has waited so long under earlier leaders, and keeps that age.
            has_colleagues: the lab has other users. So it has if others have run work lately.
        """
        has_run_work = self.allocator.history.usage.by_owner.keys() | self.allocator.ledger.held
        constraints = Constraints(hosts=tuple(wanted.hosts))
        cloud = wish_of(wanted, is_restored=origin is not None)
        if wanted.tunnels and not is_beyond_loopback(self.web_listen):
            # On another host nobody could reach its ports.
            constraints = constraints._replace(only_host=self.cluster.host_id)
        elif origin is not None and self._has_sandbox_slot(origin):
            constraints = Constraints(hosts=(origin,))
        constraints = constraints._replace(waits_for_disk=True)
        return self._allocate(
            "sandbox",
            requester,
            name=wanted.name or "",
            image=image,
            demand=self._sandbox_demand(wanted, constraints, requester.owner, cloud),
            constraints=constraints,
            cloud=cloud,
            time_limit_s=wanted.timeout_s,
            wanted=wanted,
            waited_s=min(waited_s, SANDBOX_WAIT_S),
            leaves_places=has_colleagues or bool(has_run_work - {requester.owner, ""}),
        )

    def _sandbox_demand(
        self, wanted: SandboxRequest, constraints: Constraints, owner: str, cloud: CloudWish
    ) -> Demand:
        """What it asks for, and at most all of the largest host."""
        cpu, memory_mib, gpu = wanted.cpu_asked, wanted.memory_asked_mib, tuple(wanted.gpu)
        asking = AllocationRequest(
            id="", kind="sandbox", owner=owner, name="", submitted_at_us=0, cloud=cloud
        )
        hosts = [
            host
            for host in self.allocator.possible_hosts(asking)
            if matches(constraints, host) and (not gpu or choose_first(gpu, host.capacity.gpus))
        ]
        # Nobody gets all of a host's memory while other programs hold a part of it.
        is_oversized = all(memory_mib > host.capacity.memory_mib for host in hosts)
        rooms = [host.usable if is_oversized else host.capacity for host in hosts]
        sizes = [(min(memory_mib, room.memory_mib), min(cpu, room.cpu)) for room in rooms]
        memory_mib, cpu = max(sizes, default=(memory_mib, cpu))
        return Demand(cpu=cpu, memory_mib=memory_mib, gpu=gpu)

    def step(  # noqa: PLR0913 - the fields of a request
        self,
        requester: Requester,
        *,
        name: str,
        image: ImageId,
        gpu: tuple[str, ...],
        needs_leader: bool,
        avoid: Collection[HostId],
        on_wait: Callable[[str], None],
        builder: HostId | None = None,
        architecture: str = "",
    ) -> AbstractAsyncContextManager[Placed]:
        """For a RUN step on its parent ``image``, on a host that is not among ``avoid``.

        Args:
            builder: a former leader that runs the build. ``needs_leader`` then means that host.
            architecture: of the parent, or of the base image that a step without one makes.
        """
        builder = builder or self.cluster.host_id
        unable = self._unable_to_build(architecture, image, builder if needs_leader else None)
        avoid = {*avoid, *unable}
        constraints = self._anywhere("build", gpu, needs_leader=needs_leader, avoid=avoid)
        if needs_leader:
            constraints = Constraints(only_host=builder)
        self.allocator.ledger.note_images(builder, [image] if image else [])  # The build has it.
        return self._allocate(
            "build",
            requester,
            name=name,
            image=image,
            demand=Demand(gpu=gpu),
            constraints=constraints,
            cloud=NO_CLOUD,
            time_limit_s=STALL_S,  # The queue plans with this, though a busy step may run on.
            on_wait=on_wait,
        )

    def _unable_to_build(
        self, architecture: str, image: ImageId, only_host: HostId | None
    ) -> set[HostId]:
        """Return the hosts of other architectures. Raises NoCapacityError if no host is left."""
        if image:
            self.allocator.set_architecture(image, architecture)
            architecture = self.allocator.architecture_fit.needed_by(image)
        if not architecture:
            return set()
        lab = [each for each in self._hosts() if not is_guest(each.id)]
        suitable = (architecture, "") if image else (architecture,)
        able = {each.id for each in lab if each.architecture in suitable}
        if not able:
            raise NoCapacityError(
                f"the lab has no host with {architecture} on which this image could be built",
                hint="cloud instances and rented machines build nothing; use a registry's"
                f" finished image for {architecture}, without further commands",
            )
        if only_host not in (None, *able):
            raise NoCapacityError(
                "a step with an SSH agent or a host's directory runs on the leader, which cannot"
                f" run an image for {architecture}",
                hint="let a host of that architecture lead: hostctl cluster transfer-leader",
            )
        return {each.id for each in lab} - able

    def shell(
        self,
        requester: Requester,
        wanted: ShellRequest,
        image: ImageId,
        on_wait: Callable[[str], None],
    ) -> AbstractAsyncContextManager[Placed]:
        """For a shell. Without GPUs, hosts or labels, directories of the host are the leader's."""
        needs_leader = not wanted.gpu and any(isinstance(m, HostMount) for m in wanted.mounts)
        constraints = Constraints(
            hosts=tuple(wanted.hosts), labels=tuple(sorted(wanted.labels.items()))
        )
        if not (wanted.hosts or wanted.labels or wanted.cloud == "only"):
            constraints = self._anywhere("shell", wanted.gpu, needs_leader=needs_leader)
        return self._allocate(
            "shell",
            requester,
            name="",
            image=image,
            demand=Demand(
                cpu=wanted.cpu or 0.0, memory_mib=wanted.memory_mib or 0, gpu=tuple(wanted.gpu)
            ),
            constraints=constraints,
            cloud=CloudWish(cloud_mode(wanted.cloud, wanted.mounts)),
            wanted=wanted,
            time_limit_s=wanted.time_s,
            on_wait=on_wait,
        )

    def workspace(
        self,
        owner: str,
        wanted: WorkspaceRequest,
        host_id: str,
        on_wait: Callable[[str], None],
        saved_files: tuple[str, ...] = (),
    ) -> AbstractAsyncContextManager[Placed]:
        """For a workspace, on the host that has its home if there is one."""
        request = self._workspace_request(owner, wanted, host_id)
        if not host_id and not any(matches(request.constraints, each) for each in self._hosts()):
            # The hosts that it was created for have left, which must not lock its owner out.
            request = self._workspace_request(owner, replace(wanted, hosts=[], labels={}), "")
        request = dataclasses.replace(request, saved_files=saved_files)
        return self._wait_for(request, WORKSPACE_WAIT_S, on_wait)

    def check_workspace(self, owner: str, wanted: WorkspaceRequest) -> None:
        """Raise NoCapacityError if no host could ever run a workspace."""
        self.allocator.check_possible(self._workspace_request(owner, wanted, ""))

    def _workspace_request(
        self, owner: str, wanted: WorkspaceRequest, host_id: str
    ) -> AllocationRequest:
        """A new workspace goes to a host with GPUs, because it can borrow only that host's."""
        demand = Demand(
            cpu=wanted.cpu or 0.0, memory_mib=wanted.memory_mib or 0, gpu=tuple(wanted.gpu)
        )
        hosts, labels = tuple(wanted.hosts), tuple(sorted(wanted.labels.items()))
        volume_ids, live = volume_ids_of(wanted.mounts), self.allocator.live_volumes
        is_tied = any(each in live and not live[each].is_shared for each in volume_ids)
        needed = self.allocator.architecture_fit.needed_by(wanted.image_id)
        if host_id:
            hosts, labels = (host_id,), ()
        elif not (hosts or labels or demand.gpu or is_tied):
            hosts = tuple(
                each.id
                for each in self._hosts()
                if each.capacity.gpus
                and needed in ("", each.architecture)
                and not (each.closed or is_guest(each.id))
                and each.capacity.cpu >= demand.cpu
                and each.capacity.memory_mib >= demand.memory_mib
            )
        return AllocationRequest(
            id=new_id(CONTAINER_PREFIX),
            kind="workspace",
            owner=owner,
            name=wanted.name,
            submitted_at_us=self.clock.wall_us(),
            demand=demand,
            constraints=Constraints(
                hosts=hosts, labels=labels, directories=directories_of(wanted.mounts)
            ),
            cloud=NO_CLOUD,
            image=wanted.image_id,
            volume_ids=volume_ids,
            written_ids=written_ids_of(wanted.mounts),
        )

    def gpu_run(
        self,
        owner: str,
        wanted: ShellRequest,
        host_id: HostId,
        on_wait: Callable[[str], None],
        *,
        since_us: int | None = None,
    ) -> AbstractAsyncContextManager[Placed]:
        """For a command that borrows GPUs on the host of its workspace.

        Args:
            since_us: when it first asked, if it asks again after a restart.
        """
        ledger, gpu = self.allocator.ledger, tuple(wanted.gpu)
        request = AllocationRequest(
            id=new_id(GPU_RUN_PREFIX),
            kind="shell",
            owner=owner,
            name=f"gpu run in {wanted.workspace}",
            submitted_at_us=since_us or self.clock.wall_us(),
            demand=Demand(cpu=wanted.cpu or 0.0, memory_mib=wanted.memory_mib or 0, gpu=gpu),
            constraints=Constraints(hosts=(host_id,)),
            cloud=NO_CLOUD,
            time_limit_s=wanted.time_s,
        )
        return self._wait_for(
            request,
            GPU_RUN_WAIT_S,
            lambda reason: on_wait(reason + explain_gpu_wait(ledger, host_id, gpu)),
        )

    def gpu_waits(self, owner: str, workspace: str, host_id: HostId) -> list[str]:
        """Return the place and the reason of each command that waits for GPUs in a workspace."""
        allocator, own = self.allocator, ("shell", owner, f"gpu run in {workspace}")
        return [
            f"{ordinal(waiting.place)} in the queue: {waiting.reason}"
            + explain_gpu_wait(allocator.ledger, host_id, each.demand.gpu)
            for each in allocator.awaited_requests()
            if (each.kind, each.owner, each.name) == own and (waiting := allocator.waiting(each.id))
        ]

    def hand_over(self, allocation_id: str) -> None:
        """Let an allocation outlast its block, for as long as its host reports it."""
        self.allocator.hand_over(allocation_id)

    def _anywhere(
        self,
        kind: AllocationKind,
        gpu: Sequence[str],
        *,
        needs_leader: bool,
        avoid: Collection[HostId] = (),
    ) -> Constraints:
        """Any open host; the leader, even if it is cordoned, when there is none."""
        able = [h for h in self._hosts() if getattr(h.capacity, SLOTS[kind]) and h.id not in avoid]
        is_last = all(host.closed for host in able) and any(host.is_leader for host in able)
        if needs_leader or (is_last and not gpu):
            return Constraints(only_host=self.cluster.host_id)
        others = (host.id for host in self._hosts() if host.id not in avoid)
        return Constraints(hosts=tuple(others) if avoid else ())

    def _hosts(self) -> list[Host]:
        return [account.host for account in self.allocator.ledger.accounts.values()]

    def _has_sandbox_slot(self, host_id: HostId) -> bool:
        account = self.allocator.ledger.accounts.get(host_id)
        return account is not None and not account.host.closed and account.free.sandboxes > 0

    @asynccontextmanager
    async def _allocate(  # noqa: PLR0913 - the fields of a request
        self,
        kind: AllocationKind,
        requester: Requester,
        *,
        name: str,
        image: ImageId,
        demand: Demand,
        constraints: Constraints,
        cloud: CloudWish,
        time_limit_s: float | None = None,
        wanted: SandboxRequest | ShellRequest | None = None,
        on_wait: Callable[[str], None] | None = None,
        waited_s: float = 0.0,
        leaves_places: bool = False,
    ) -> AsyncIterator[Placed]:
        request = AllocationRequest(
            id=new_id(_PREFIXES[kind]),
            kind=kind,
            owner=requester.owner,
            name=name if len(name) <= NAME_CHARACTERS_MAX else f"{name[:NAME_CHARACTERS_MAX]}…",
            submitted_at_us=self.clock.wall_us() - round(waited_s * 1e6),
            demand=demand,
            constraints=constraints._replace(
                directories=directories_of(wanted.mounts if wanted else ())
            ),
            cloud=cloud,
            tier=Tier.NESTED if requester.parent else Tier.FIRST,
            parent=requester.parent,
            image=image,
            time_limit_s=time_limit_s,
            volume_ids=volume_ids_of(wanted.mounts) if wanted else (),
            leaves_places=leaves_places,
            private=_private_data(requester.owner, wanted) if wanted else None,
        )
        if requester.on_request is not None:
            requester.on_request(request.id)
        timeout_s = SANDBOX_WAIT_S if kind == "sandbox" else WAIT_S
        if wanted is not None:
            self.wanted[request.id] = wanted
        try:
            async with self._wait_for(request, timeout_s, on_wait, waited_s) as placed:
                yield placed
        finally:
            self.wanted.pop(request.id, None)

    @asynccontextmanager
    async def _wait_for(
        self,
        request: AllocationRequest,
        timeout_s: float,
        on_wait: Callable[[str], None] | None,
        waited_s: float = 0.0,
    ) -> AsyncIterator[Placed]:
        async with self.allocator.allocate(
            request, timeout_s=timeout_s, on_wait=on_wait, waited_s=waited_s
        ) as given:
            yield Placed(
                held=given.held,
                host_id=given.host_id,
                host_name=self.allocator.ledger.accounts[given.host_id].host.name,
                peers=None if given.host_id == self.cluster.host_id else self.cluster.peers,
            )
            if request.kind == "sandbox":
                self.allocator.hand_over(given.id)
