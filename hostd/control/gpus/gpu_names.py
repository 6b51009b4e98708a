"""Names of GPUs that mean other GPUs here: changing them, showing them, and their kinds."""

from __future__ import annotations

import re

from hostd.control.services import Services
from hostd.errors import InvalidError, NotFoundError
from hostd.model.gpu_names import KIND, GPUName
from hostd.scheduler.gpu_names import kinds_meant
from hostd.scheduler.gpus import is_kind
from hostd.store.gpu_names import SetGPUName


def _memory_gib(services: Services) -> dict[str, float]:
    """Of each model of the hosts and pools, as its driver last said; 0: it has not."""
    allocator = services.allocator
    hosts = [each.host for each in allocator.ledger.accounts.values()]
    known = allocator.gpu_memory_gib
    for host in hosts:
        usage = services.metrics.usage(host.id)
        for gpu in host.capacity.gpus:
            if usage is not None and gpu.id in usage.gpu_use:
                known[gpu.model] = usage.gpu_use[gpu.id].memory_bytes / 2**30
    sizes = [host.capacity for host in hosts]
    sizes += [one.host.capacity for pool in allocator.cloud.pools.values() for one in pool.machines]
    return {gpu.model: known.get(gpu.model, 0.0) for each in sizes for gpu in each.gpus}


async def kinds_by_name(services: Services) -> dict[str, tuple[str, ...]]:
    """For ``Rules.gpu_names``."""
    stored = await services.store.gpu_names.all()
    memory_gib = _memory_gib(services) if stored else {}
    return {name: kinds_meant(means, memory_gib) for name, means in stored.items()}


async def list_all(services: Services) -> list[GPUName]:
    """Each name with the models that it leads to."""
    memory_gib, found = _memory_gib(services), []
    for name, means in (await services.store.gpu_names.all()).items():
        kinds = kinds_meant(means, memory_gib)
        models = [model for kind in kinds for model in sorted(memory_gib) if is_kind(model, kind)]
        found.append(GPUName(id=name, means=means, models=list(dict.fromkeys(models))))
    return found


async def change(services: Services, name: str, means: list[str]) -> GPUName:
    """Give a name a meaning, or with an empty one take it away.

    Raises:
        InvalidError: the name is none.
        NotFoundError: it has no meaning to take away.
    """
    if name == "ANY" or not re.fullmatch(KIND, name):
        raise InvalidError(f"{name[:80]!r} cannot be mapped, expected a name such as A100-80GB")
    if not means and name not in await services.store.gpu_names.all():
        raise NotFoundError(f"gpu {name} is not mapped", hint="hostctl gpu names lists all")
    at_us = services.clock.wall_us()
    await services.store.propose(SetGPUName(at_us=at_us, name=name, means=tuple(means)))
    found = (each for each in await list_all(services) if each.id == name)
    return next(found, GPUName(id=name, means=[], models=[]))
