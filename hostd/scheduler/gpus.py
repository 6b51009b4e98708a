"""Which GPUs a container gets: pure choices among those that are free on one host.

A wish is ``KIND:COUNT``. Kinds are words of the model's name: ``A100`` is any A100, ``A100-80GB``
one with 80 GB, ``RTX-4090`` and ``RTX4090`` the same, ``ANY`` every GPU. The GPUs of one container
are of one model, so that work that is split evenly ends evenly. ``KIND:COUNT@MIB`` asks for so
much of the memory of each, beside others who do so. Among GPUs that serve a wish equally well,
``gpu_topology`` chooses those that are closest to each other.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import lru_cache

from hostd.model import GPU
from hostd.model.allocations import gpu_memory_of
from hostd.scheduler.gpu_topology import closest
from hostd.scheduler.resources import Parts
from hostd.shared.gpu_kinds import is_kind as is_kind
from hostd.shared.units import spell_memory


@lru_cache(maxsize=16_384)
def choose(wish: str, free: tuple[GPU, ...], parts: Parts = ()) -> tuple[GPU, ...]:
    """GPUs that fulfil the wish, of the model that fewest are left of; empty: there are not enough.

    So larger groups stay whole for those who need many.
    """
    kind, count = wish.partition(":")[0], count_of(wish)
    if mib := gpu_memory_of([wish]):
        return _fullest(kind, count, mib, (*parts, *((gpu, gpu.memory_mib) for gpu in free)))
    left = Counter(gpu.model for gpu in free)
    models = [model for model in left if left[model] >= count and is_kind(model, kind)]
    if not models:
        return ()
    model = min(models, key=lambda each: (left[each], each))
    return closest([gpu for gpu in free if gpu.model == model], count)


def _fullest(kind: str, count: int, mib: int, free: Parts) -> tuple[GPU, ...]:
    """GPUs with so much memory free: those that are shared already, and the least free first."""
    room = {
        gpu: (left == gpu.memory_mib, left)
        for gpu, left in free
        if left >= mib and is_kind(gpu.model, kind)
    }
    by_model: dict[str, list[GPU]] = {}
    for gpu in sorted(room, key=room.__getitem__):
        group = by_model.setdefault(gpu.model, [])
        group.append(gpu)
        if len(group) == count:
            fuller = [each for each in group if room[each] < room[gpu]]
            equal = [each for each in room if (each.model, room[each]) == (gpu.model, room[gpu])]
            return (*fuller, *closest(equal, count - len(fuller), chosen=fuller))
    return ()


def choose_first(wishes: Sequence[str], free: Sequence[GPU], parts: Parts = ()) -> tuple[GPU, ...]:
    """GPUs for the first wish that can be fulfilled; empty: none can."""
    for wish in wishes if free or parts else ():
        if found := choose(wish, tuple(free), parts):
            return found
    return ()


def count_of(wish: str) -> int:
    """How many GPUs it asks for, whole or in part."""
    return int(wish.partition(":")[2].partition("@")[0])


def size_of(wish: str, gpus: Sequence[GPU]) -> float:
    """What it counts as at most, where there are these GPUs."""
    if not (mib := gpu_memory_of([wish])):
        return count_of(wish)
    kind = wish.partition(":")[0]
    fitting = (gpu for gpu in gpus if gpu.memory_mib >= mib and is_kind(gpu.model, kind))
    return count_of(wish) * max((gpu.fraction(mib) for gpu in fitting), default=1)


def in_words(wishes: Sequence[str]) -> str:
    """``ANY:4`` as ``4 GPUs``, ``A100:1@512`` as ``512 MiB of 1 A100 GPU``."""
    words = []
    for wish in wishes:
        kind, count, mib = wish.partition(":")[0], count_of(wish), gpu_memory_of([wish])
        model = "" if kind == "ANY" else f" {kind}"
        part = f"{spell_memory(mib)} of {'' if count == 1 else 'each of '}" if mib else ""
        words.append(f"{part}{count}{model} GPU{'' if count == 1 else 's'}")
    return " or ".join(words)


def described(gpus: Sequence[GPU]) -> str:
    """For people: ``4 x NVIDIA L4 and 1 x Tesla T4``."""
    counts = Counter(gpu.model for gpu in gpus)
    return " and ".join(f"{count} x {model}" for model, count in counts.items()) or "no GPU"
