"""Volumes and GPUs for build steps, which get them on the same terms as sandboxes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace

from hostd.clock import Clock
from hostd.control.sandbox_places import GPU_WAIT_S
from hostd.errors import NoCapacityError
from hostd.ids import HostId
from hostd.model import Mount
from hostd.runtime import ContainerSpec
from hostd.runtime.attachments import Attachments
from hostd.runtime.gpus import HostGPUs
from hostd.scheduler.gpus import choose_first, described
from hostd.scheduler.loop import Allocator
from hostd.scheduler.request import AllocationRequest, Constraints, Demand


@dataclass(frozen=True, slots=True, kw_only=True)
class StepEquipment:
    """``build.executor.Equipment``. Images are built on the leader, so the GPUs are its own."""

    host_id: HostId
    allocator: Allocator
    clock: Clock
    gpus: HostGPUs
    attachments: Attachments

    @asynccontextmanager
    async def lend(
        self, spec: ContainerSpec, *, mounts: Sequence[Mount], gpu: Sequence[str], environment: str
    ) -> AsyncIterator[ContainerSpec]:
        """The same container with these. A volume that cannot be committed fails the step."""
        async with AsyncExitStack() as stack:
            if gpu:
                stack.callback(self.gpus.release, spec.id)
                spec = await self._with_gpus(spec, gpu)
            given = await self.attachments.attach(spec.id, environment=environment, mounts=mounts)
            stack.push_async_callback(self.attachments.detach, spec.id)
            env = {**spec.env, "HOSTD_BUILD_STEP": "1"}
            yield replace(spec, mounts=[*spec.mounts, *given.mounts], env=env)
            await self.attachments.commit_all(spec.id)

    async def _with_gpus(self, spec: ContainerSpec, gpu: Sequence[str]) -> ContainerSpec:
        if not choose_first(gpu, self.gpus.devices):
            raise NoCapacityError(
                f"a build step asks for gpu={' or '.join(gpu)}; the leader, which builds images,"
                f" has {described(self.gpus.devices)}",
                hint="leave gpu= out, or let a host with such GPUs lead: hostctl cluster"
                " transfer-leader",
            )
        request = AllocationRequest(
            id=spec.id,
            kind="build",
            owner="",
            name="",
            submitted_at_us=self.clock.wall_us(),
            demand=Demand(gpu=tuple(gpu)),
            constraints=Constraints(only_host=self.host_id),
        )
        async with self.allocator.allocate(request, timeout_s=GPU_WAIT_S) as allocation:
            ids = allocation.held.gpus
            await self.gpus.take_soon(ids, spec.id)
            self.allocator.hand_over(spec.id)
        return await asyncio.to_thread(self.gpus.equip, spec, ids)
