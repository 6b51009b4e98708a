"""Which hosts could run a request at all, and the refusal when none could. Pure."""

from __future__ import annotations

import difflib
from collections.abc import Collection, Iterable
from functools import partial
from pathlib import PurePosixPath

from hostd.errors import NoCapacityError, ResourceExhaustedError
from hostd.model.allocations import gpu_memory_of
from hostd.model.health import Condition
from hostd.model.live_volumes import NFS
from hostd.scheduler.gpus import choose_first, described, in_words, is_kind
from hostd.scheduler.ledger import Host
from hostd.scheduler.request import (
    ALL_DIRECTORIES,
    ALL_POOLS,
    SLOTS,
    AllocationRequest,
    Constraints,
    Shape,
)
from hostd.scheduler.resources import NOTHING, Resources
from hostd.scheduler.unified_memory import available_gpus, need_on, taken_with
from hostd.shared.units import spell_memory


def matches(constraints: Constraints, host: Host) -> bool:
    """Whether the host is one of those that are named, has all the labels, and is not avoided."""
    avoided = constraints.avoided
    if avoided and (host.site in avoided or (host.site and ALL_POOLS in avoided)):
        return False
    return (
        constraints.only_host in (None, host.id)
        and (not constraints.architecture or host.architecture in (constraints.architecture, ""))
        and host.id not in constraints.unfit
        and host.id not in constraints.exhausted
        and host.id not in constraints.passed_over
        and not constraints.data_away
        and (
            not constraints.hosts
            or host.name in constraints.hosts
            or host.id in constraints.hosts
            or any(name in constraints.hosts for name in host.former_names)
        )
        and all(host.labels.get(key) == value for key, value in constraints.labels)
        and (not constraints.needs or all(each in host.offers for each in constraints.needs))
        and (not constraints.live or _can_mount(constraints, host))
    )


def _can_mount(constraints: Constraints, host: Host) -> bool:
    has_nfs = NFS in host.offers and not host.site
    return all(each.host_id == host.id or (each.is_shared and has_nfs) for each in constraints.live)


def is_open(constraints: Constraints, host: Host) -> bool:
    """Whether a host that matches takes such work at present, however busy it is."""
    takes_work = not host.closed or (host.is_reachable and constraints.only_host is not None)
    if host.is_disk_full and constraints.waits_for_disk:
        return False
    if constraints.live and any(each.is_away for each in constraints.live):
        return False
    if host.conditions and hung_directory(constraints, host):
        return False
    return takes_work and constraints.disk_mib <= host.disk_free_mib


def hung_directory(constraints: Constraints, host: Host) -> Condition | None:
    """Return the condition of a host directory that the work would mount there, if one has any."""
    wanted = constraints.directories
    for each in host.conditions:
        is_inside = any(PurePosixPath(path).is_relative_to(each.path) for path in wanted)
        # Anybody can mount something in their home, so that holds up only the work inside it.
        is_mounted = ALL_DIRECTORIES[0] in wanted and not each.is_inner_mount
        if each.part == "host_directory" and (is_inside or is_mounted):
            return each
    return None


def fits(shape: Shape, free: Resources) -> bool:
    """Whether one container of this shape has room there."""
    if shape.gpu and not (free.gpus or free.parts):
        return False
    if not shape.need.fits(free):
        return False
    return not shape.gpu or (not lacks_gpus(shape, free) and need_on(shape, free).fits(free))


def lacks_gpus(shape: Shape, free: Resources) -> bool:
    """Whether it wishes for GPUs that are not there."""
    return bool(shape.gpu) and not choose_first(shape.gpu, available_gpus(shape, free), free.parts)


def share(shape: Shape, free: Resources) -> Resources:
    """What one container takes where it fits: its need, and the GPUs that it gets."""
    if not shape.gpu:
        return shape.need
    return taken_with(shape, choose_first(shape.gpu, available_gpus(shape, free), free.parts))


def helps_with_gpus(shape: Shape, free: Resources, part: Resources) -> bool:
    """Whether a part has GPUs of a kind that a container of this shape lacks."""
    if not (shape.gpu and (part.gpus or part.parts) and lacks_gpus(shape, free)):
        return False
    kinds = [wish.partition(":")[0] for wish in shape.gpu]
    return any(is_kind(gpu.model, kind) for gpu in part.devices for kind in kinds)


def helps(shape: Shape, free: Resources, part: Resources) -> bool:
    """Whether a part, once it is free too, adds to what a container of this shape lacks."""
    if shape.gpu and helps_with_gpus(shape, free, part):
        return True
    need = need_on(shape, free)
    return bool(
        (need.cpu and need.cpu > free.cpu and part.cpu)
        or (need.memory_mib and need.memory_mib > free.memory_mib and part.memory_mib)
        or (need.containers and need.containers > free.containers and part.containers)
        or (need.sandboxes and need.sandboxes > free.sandboxes and part.sandboxes)
        or (need.build_steps and need.build_steps > free.build_steps and part.build_steps)
        or (need.shells and need.shells > free.shells and part.shells)
    )


def wanted_host(constraints: Constraints) -> str:
    """For people: ``name gpu1 or gpu2 and scratch=nvme``; empty without constraints."""
    names = [f"name {' or '.join(constraints.hosts)}"] if constraints.hosts else []
    disk = [f"{constraints.disk_mib} MiB of free disk"] if constraints.disk_mib else []
    return " and ".join([*names, *_pairs(constraints.labels), *constraints.needs, *disk])


def check_possible(request: AllocationRequest, hosts: Collection[Host]) -> None:
    """Refuse what no host could run even if it were empty. One that is away is waited for.

    Raises:
        NoCapacityError: with the nearest thing that there is.
        ResourceExhaustedError: the settings of all hosts allow no work of its kind.
    """
    constraints, shape = request.constraints, request.shape
    requester = f"{request.kind} {request.name}".rstrip()
    named = [host for host in hosts if matches(constraints, host)]
    known = [
        host for host in named if host.capacity != NOTHING and constraints.disk_mib <= host.disk_mib
    ]
    if not known:
        if all(host.capacity != NOTHING for host in named):
            asks = f"which {requester} asks for"
            if request.cloud.cloud == "only":
                asks += "; with --cloud only, the lab's own hosts do not count"
            raise _no_such_host(constraints, hosts, asks)
        return
    if sum(_how_many(shape, host.capacity) for host in known) < request.count:
        raise _too_small(request, [host.capacity for host in known], requester)


def _how_many(shape: Shape, free: Resources) -> int:
    """Containers of this shape that fit there, up to the number that start together."""
    count, most = 0, 1 if shape.constraints.is_spread else shape.members
    while count < most and fits(shape, free):
        count, free = count + 1, free.minus(share(shape, free))
    return count


def _too_small(
    request: AllocationRequest, hosts: Collection[Resources], requester: str
) -> NoCapacityError | ResourceExhaustedError:
    demand, slot = request.demand, SLOTS[request.kind]
    if not any(getattr(host, slot) for host in hosts):
        return ResourceExhaustedError(f"limits.{slot}_max is 0 on each host that could take it")
    shortage = partial(
        NoCapacityError.of_shortage,
        requester=requester,
        needs_gpus=bool(demand.gpu),
        is_spread=request.constraints.is_spread,
    )
    equipped = [host for host in hosts if not demand.gpu or choose_first(demand.gpu, host.gpus)]
    if not equipped:
        there = "; ".join(dict.fromkeys(described(host.gpus) for host in hosts if host.gpus))
        if there and gpu_memory_of(demand.gpu):
            sizes = {gpu.model: gpu.memory_mib for host in hosts for gpu in host.gpus}
            there = ", ".join(
                f"{spell_memory(mib) if mib else 'nothing'} of {model}"
                for model, mib in sizes.items()
            )
            return NoCapacityError(
                f"no host has {in_words(demand.gpu)}, which {requester} asks for"
                f" ({there} can be shared)",
                hint="ask for less or for whole GPUs; hostctl doctor --gpu says what is shared",
            )
        wishes = [each.partition("@")[0] for each in demand.gpu]
        return shortage(
            f"gpu={' or '.join(wishes)}",
            resource="gpu",
            requested=wishes,
            available=there,
            hint="ask for GPUs that one host has; hostctl host list shows them, and an operator"
            " can let a name mean others: hostctl gpu map",
        )
    if demand.cpu > (most := max(host.cpu for host in equipped)):
        return shortage(
            f"cpu={demand.cpu:g}",
            resource="cpu",
            requested=demand.cpu,
            available=most,
            hint="ask for less cpu",
        )
    most = max(host.memory_mib for host in equipped if demand.cpu <= host.cpu)
    if demand.memory_mib > most:
        return shortage(
            f"memory={demand.memory_mib} MiB",
            resource="memory",
            requested=demand.memory_mib,
            available=most,
            available_text=spell_memory(most),
            hint="ask for less memory",
        )
    least = min(need_on(request.shape, e).memory_mib for e in equipped if demand.cpu <= e.cpu)
    if least > most:
        return shortage(
            f"memory={least} MiB",
            resource="memory",
            requested=least,
            available=most,
            available_text=spell_memory(most),
            hint="ask for less: the GPU uses host memory, so --memory and --gpu-memory add up",
        )
    most = sum(_how_many(request.shape, host) for host in hosts)
    return shortage(
        f"{request.count} such containers",
        resource="nodes",
        requested=request.count,
        available=most,
        hint=f"ask for fewer or smaller ones: {most} of these fit",
    )


def _no_such_host(constraints: Constraints, hosts: Collection[Host], asks: str) -> NoCapacityError:
    known = {word for host in hosts for word in (host.id, host.name, *_pairs(host.labels.items()))}
    nearest = [
        match
        for word in (*constraints.hosts, *_pairs(constraints.labels))
        if word not in known
        for match in difflib.get_close_matches(word, known, n=1)
    ]
    guess = f"did you mean {', '.join(nearest)}? " if nearest else ""
    hint = f"{guess}hostctl host list shows names and labels"
    if lacking := set(constraints.needs).difference(*(host.offers for host in hosts)):
        hint = f"the administrator allows it by {' and '.join(sorted(lacking))} in hostd.toml"
    return NoCapacityError(
        f"no host has {wanted_host(constraints) or f'id {constraints.only_host}'}, {asks}",
        hint=hint,
    )


def _pairs(labels: Iterable[tuple[str, str]]) -> list[str]:
    return [f"{key}={value}" for key, value in labels]
