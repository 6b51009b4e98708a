"""Volumes and GPUs for build steps, which get them on the same terms as sandboxes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace

from hostd.control.sandbox_places import place_sandbox
from hostd.errors import NoCapacityError
from hostd.functions.cluster_launcher import ClusterLauncher
from hostd.functions.service import Scheduler
from hostd.ids import HostId, ImageId
from hostd.model import Mount
from hostd.runtime import ContainerSpec
from hostd.runtime.attachments import Attachments
from hostd.runtime.gpus import HostGPUs
from hostd.scheduler.gpus import choose_first, described


@dataclass(frozen=True, slots=True, kw_only=True)
class StepEquipment:
    """``build.executor.Equipment``. Images are built on the leader, so the GPUs are its own."""

    host_id: HostId
    launcher: ClusterLauncher
    scheduler: Scheduler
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
        async with place_sandbox(
            self.launcher, self.scheduler, image=ImageId(""), hosts={self.host_id: 0}, gpu=gpu
        ) as (_, ids):
            await self.gpus.take_soon(ids, spec.id)
        return await asyncio.to_thread(self.gpus.equip, spec, ids)
