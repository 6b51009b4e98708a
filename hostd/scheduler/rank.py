"""On which host a container starts, of those where it fits. Pure.

The least loaded wins. A host that has the image counts as less loaded. So does the leader's own,
whose containers answer without a network between. Both advantages are small enough that many
containers spread over all hosts.

GPUs stay together for those who need many: a container with GPUs goes where the fewest are free,
one without rather to a host that has none free. One that shares goes where it leaves the least of
a shared GPU. Of hosts with equally many free GPUs, a container with several gets the one on which
they are closest to each other.

Volumes cost more than all of that. A container with GPUs goes where the least of its volumes is
missing, and for one without GPUs that host counts as less loaded. A job's new image counts like a
volume for as long as only the host that built it has it.

Cloud instances come after the lab, and the fullest of them first, so that the others empty.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from hostd.ids import HostId
from hostd.model.allocations import gpu_memory_of
from hostd.scheduler.gpu_topology import diameter
from hostd.scheduler.gpus import choose, count_of
from hostd.scheduler.ledger import Account
from hostd.scheduler.request import Shape
from hostd.scheduler.resources import Resources
from hostd.scheduler.unified_memory import available_gpus, need_on

IMAGE_BONUS = 0.5
"""Of a core's load per core: fetching an image takes about as long as waiting for half a core."""
LEADER_BONUS = 0.25
VOLUME_BONUS = 1.5
"""More than the other bonuses and the malus together."""
GPU_MALUS = 0.5
"""For containers without GPUs where some are free: those need cores and memory, too."""

Candidate = tuple[Account, Resources]
"""A host, and what a request may use of it."""


def best(
    shape: Shape,
    image: str,
    candidates: Iterable[Candidate],
    distances: Mapping[HostId, int] | None = None,
) -> Candidate | None:
    """The host for one container that starts at once; None: it fits nowhere.

    Of equal hosts the one with the smaller id is taken.

    Args:
        distances: how much of its volumes each host lacks, if that is known.
    """
    need = shape.need
    fitting = [
        each
        for each in candidates
        if need.fits(each[1]) and (each[1].starts > 0 or not need.starts)
    ]
    if shape.gpu and gpu_memory_of(shape.gpu):
        fitting = [each for each in fitting if need_on(shape, each[1]).fits(each[1])]
    if any(each[0].host.is_disk_full or each[0].host.is_disk_short for each in fitting):
        worst = max(map(_disk_shortage, fitting))
        others = [each for each in fitting if _disk_shortage(each) < worst]
        if (found := best(shape, image, others, distances)) is not None:
            return found
    if not (instances := [each for each in fitting if each[0].host.site]):
        return _least_loaded(shape, image, fitting, distances)
    lab = [each for each in fitting if not each[0].host.site]
    return _least_loaded(shape, image, lab, distances) or _fullest(shape, instances)


def _disk_shortage(candidate: Candidate) -> tuple[bool, bool]:
    return candidate[0].host.is_disk_full, candidate[0].host.is_disk_short


def _fullest(shape: Shape, fitting: Sequence[Candidate]) -> Candidate | None:
    for wish in shape.gpu:
        if equipped := _equipped(shape, wish, fitting):
            return min(_tightest(wish, equipped), key=_emptiness)
    return None if shape.gpu else min(fitting, key=_emptiness)


def _equipped(shape: Shape, wish: str, fitting: Sequence[Candidate]) -> list[Candidate]:
    """Keep the hosts that can fulfil a wish. It shares by ``--memory`` only if no GPU is free."""
    return [
        each
        for each in fitting
        if (each[1].gpus or each[1].parts) and choose(wish, each[1].gpus, each[1].parts)
    ] or [
        each for each in fitting if each[1].parts and choose(wish, available_gpus(shape, each[1]))
    ]


def _tightest(wish: str, equipped: list[Candidate]) -> list[Candidate]:
    """For a wish that shares: the hosts where it opens the fewest GPUs, and leaves the least."""
    if not gpu_memory_of([wish]):
        return equipped

    def waste(free: Resources) -> tuple[int, int]:
        chosen, memory = choose(wish, free.gpus, free.parts), free.gpu_memory()
        return sum(gpu in free.gpus for gpu in chosen), sum(memory[gpu] for gpu in chosen)

    least = min(waste(free) for _, free in equipped)
    return [each for each in equipped if waste(each[1]) == least]


def _best_connected(wish: str, equipped: list[Candidate]) -> list[Candidate]:
    """Keep the hosts with the fewest free GPUs, and of those the ones with the closest group."""
    if count_of(wish) == 1:
        return equipped
    fewest = min(len(free.gpus) for _, free in equipped)
    tight = [each for each in equipped if len(each[1].gpus) == fewest]
    diameters = [diameter(choose(wish, free.gpus, free.parts)) for _, free in tight]
    least = min(diameters)
    return [each for each, found in zip(tight, diameters, strict=True) if found == least]


def _emptiness(candidate: Candidate) -> tuple[float, int, str]:
    """The free part of what is scarcest there; of equal instances the oldest comes first."""
    account, free = candidate
    whole = account.host.capacity
    parts = (
        free.cpu / max(whole.cpu, 1e-3),
        free.memory_mib / max(whole.memory_mib, 1),
        len(free.gpus) / len(whole.gpus) if whole.gpus else 1,
    )
    return min(parts), free.slots - whole.slots, account.host.id


def _nearest(
    candidates: list[Candidate], distances: Mapping[HostId, int] | None
) -> list[Candidate]:
    """Keep the hosts that lack the least of the volumes."""
    if not distances:
        return candidates
    least = min((distances[each.host.id] for each, _ in candidates), default=0)
    return [each for each in candidates if distances[each[0].host.id] == least]


def _least_loaded(
    shape: Shape, image: str, fitting: list[Candidate], distances: Mapping[HostId, int] | None
) -> Candidate | None:
    for wish in shape.gpu:
        if equipped := _equipped(shape, wish, fitting):
            return min(
                _best_connected(wish, _tightest(wish, _nearest(equipped, distances))),
                key=lambda each: (len(each[1].gpus), _cost(each, image), each[0].host.id),
            )
    if shape.gpu:
        return None
    near = {each.host.id for each, _ in _nearest(fitting, distances)} if distances else set()

    def key(each: Candidate) -> tuple[float, HostId]:
        host_id = each[0].host.id
        malus = GPU_MALUS * bool(each[1].gpus) - VOLUME_BONUS * (host_id in near)
        return _cost(each, image) + malus, host_id

    return min(fitting, key=key, default=None)


def _cost(candidate: Candidate, image: str) -> float:
    """Containers, allocated cores or busy cores per core, whichever is most, less the bonuses."""
    account, free = candidate
    host = account.host
    capacity = host.capacity
    load = max(capacity.slots - free.slots, capacity.cpu - free.cpu, host.cpu_used)
    bonus = IMAGE_BONUS * (image in account.images) + LEADER_BONUS * host.is_leader
    return load / max(capacity.cpu, 1e-3) - bonus
