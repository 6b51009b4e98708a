"""What work takes of a host whose GPU has no memory but the host's, such as a GB10. Pure.

Every MiB is counted once in the host's memory, whichever option asked for it:

- ``--memory`` covers the program and the GPU together. The container gets a part of the GPU of that
  size, so that others can have the rest (``GPU.part_mib``).
- ``--gpu-memory`` is added to ``--memory``, as on a card that has its own memory.
"""

from __future__ import annotations

from collections.abc import Iterable

from hostd.model import GPU
from hostd.model.allocations import gpu_memory_of
from hostd.scheduler.gpus import choose_first, count_of, is_kind
from hostd.scheduler.request import Shape
from hostd.scheduler.resources import Resources


def with_gpu_memory(need: Resources, gpus: Iterable[GPU], mib: int) -> Resources:
    """Return a need with the host's memory that so many MiB of each of these GPUs take."""
    more_mib = mib * sum(gpu.is_unified for gpu in gpus)
    return need._replace(memory_mib=need.memory_mib + more_mib) if more_mib else need


def need_on(shape: Shape, free: Resources) -> Resources:
    """Return what one container needs besides GPUs on a host that has so much free."""
    if not (shape.gpu and free.has_unified_gpu):
        return shape.need
    gpus = choose_first(shape.gpu, free.gpus, free.parts) or free.devices[: count_of(shape.gpu[0])]
    return with_gpu_memory(shape.need, gpus, gpu_memory_of(shape.gpu))


def part_by_memory(shape: Shape) -> int:
    """Return the MiB of such a GPU that a wish for whole GPUs gets; 0 stands for all of it."""
    return shape.need.memory_mib if shape.members == 1 else 0


def available_gpus(shape: Shape, free: Resources) -> tuple[GPU, ...]:
    """Return the GPUs that can fulfil its wishes for whole ones: free ones, and shared ones too."""
    if not free.parts or not (mib := part_by_memory(shape)) or gpu_memory_of(shape.gpu):
        return free.gpus
    return free.gpus + tuple(gpu for gpu, left in free.parts if gpu.is_unified and left >= mib)


def taken_with(shape: Shape, gpus: tuple[GPU, ...]) -> Resources:
    """Return all that one container takes if it gets these GPUs."""
    if mib := gpu_memory_of(shape.gpu):
        return with_gpu_memory(shape.need, gpus, mib).with_gpu_memory((gpu, mib) for gpu in gpus)
    if (mib := part_by_memory(shape)) and any(gpu.is_unified for gpu in gpus):
        return shape.need.with_gpu_memory((g, mib if g.is_unified else g.memory_mib) for g in gpus)
    return shape.need._replace(gpus=gpus)


def certain_share(shape: Shape, lab: Resources) -> Resources | None:
    """Return what one container will take, if all GPUs of the lab that suit it are such GPUs."""
    kinds = [wish.partition(":")[0] for wish in shape.gpu]
    suitable = [gpu for gpu in lab.gpus if any(is_kind(gpu.model, kind) for kind in kinds)]
    if len({gpu.model for gpu in suitable}) != 1 or not all(gpu.is_unified for gpu in suitable):
        return None
    gpus = choose_first(shape.gpu, suitable)
    return taken_with(shape, gpus) if gpus else None
