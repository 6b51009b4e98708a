"""Names of GPUs that mean other GPUs here: changing them, showing them, and their kinds."""

from __future__ import annotations

import re
from dataclasses import dataclass

from hostd.clock import Clock
from hostd.control.usage.metrics import Metrics
from hostd.errors import InvalidError, NotFoundError
from hostd.model.gpu_names import KIND, GPUName
from hostd.scheduler.gpu_names import kinds_meant
from hostd.scheduler.gpus import is_kind
from hostd.scheduler.loop import Allocator
from hostd.store import Store
from hostd.store.gpu_names import SetGPUName


@dataclass(frozen=True)
class GPUNames:
    """Maps the GPU names that users ask for to the kinds that the hosts have."""

    store: Store
    clock: Clock
    allocator: Allocator
    metrics: Metrics

    def _memory_gib(self) -> dict[str, float]:
        """Of each model of the hosts and pools, as its driver last said; 0: it has not."""
        allocator = self.allocator
        hosts = [each.host for each in allocator.ledger.accounts.values()]
        known = allocator.gpu_memory_gib
        for host in hosts:
            usage = self.metrics.usage(host.id)
            for gpu in host.capacity.gpus:
                if usage is not None and gpu.id in usage.gpu_use:
                    known[gpu.model] = usage.gpu_use[gpu.id].memory_bytes / 2**30
        sizes = [host.capacity for host in hosts]
        sizes += [
            one.host.capacity for pool in allocator.cloud.pools.values() for one in pool.machines
        ]
        return {gpu.model: known.get(gpu.model, 0.0) for each in sizes for gpu in each.gpus}

    async def kinds_by_name(self) -> dict[str, tuple[str, ...]]:
        """For ``Rules.gpu_names``."""
        stored = await self.store.gpu_names.all()
        memory_gib = self._memory_gib() if stored else {}
        return {name: kinds_meant(means, memory_gib) for name, means in stored.items()}

    async def list_all(self) -> list[GPUName]:
        """Each name with the models that it leads to."""
        memory_gib, found = self._memory_gib(), []
        for name, means in (await self.store.gpu_names.all()).items():
            kinds = kinds_meant(means, memory_gib)
            models = [
                model for kind in kinds for model in sorted(memory_gib) if is_kind(model, kind)
            ]
            found.append(GPUName(id=name, means=means, models=list(dict.fromkeys(models))))
        return found

    async def change(self, name: str, means: list[str]) -> GPUName:
        """Give a name a meaning, or with an empty one take it away.

        Raises:
            InvalidError: the name is none.
            NotFoundError: it has no meaning to take away.
        """
        if name == "ANY" or not re.fullmatch(KIND, name):
            raise InvalidError(f"{name[:80]!r} cannot be mapped, expected a name such as A100-80GB")
        if not means and name not in await self.store.gpu_names.all():
            raise NotFoundError(f"gpu {name} is not mapped", hint="hostctl gpu names lists all")
        at_us = self.clock.wall_us()
        await self.store.propose(SetGPUName(at_us=at_us, name=name, means=tuple(means)))
        found = (each for each in await self.list_all() if each.id == name)
        return next(found, GPUName(id=name, means=[], models=[]))
