"""The ledger: the only record of what each host has and who holds which part of it."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import reduce
from typing import NamedTuple

from hostd.ids import HostId
from hostd.model.allocations import HeldAllocation
from hostd.model.health import Condition
from hostd.scheduler.fair_share import cost
from hostd.scheduler.gpus import is_kind, size_of
from hostd.scheduler.locality import Whereabouts
from hostd.scheduler.request import LAB, SLOTS, AllocationRequest, Shape, VolumeUse
from hostd.scheduler.resources import (
    CPU_DIGITS,
    NOTHING,
    Amounts,
    Kind,
    Resources,
    add_to,
    amounts_of,
    one_container,
)
from hostd.scheduler.unified_memory import certain_share, with_gpu_memory

IMAGES_MAX = 1_000
"""Remembered for each host."""
SHAPES_MAX = 10_000


class HandUse(NamedTuple):
    """What a person holds of a GPU outside hostd. The fields are those of ``GPUHandUse``."""

    owner: str
    gpu_id: str
    memory_mib: int
    gpus: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """A host as the leader knows it."""

    id: HostId
    name: str
    capacity: Resources
    """NOTHING until it has reported."""
    labels: Mapping[str, str] = field(default_factory=dict)
    offers: tuple[str, ...] = ()
    """Its settings that let containers have its network or devices."""
    site: str = LAB
    """An instance's site is its pool, a rented machine's its id, and another guest's ALL_POOLS."""
    rented_for: tuple[str, ...] | None = None
    """The users and groups that may use a rented machine, or () for all. Other hosts have None."""
    closed: str = ""
    """Why it takes no work, to follow "is": ``cordoned (fan swap)``. Empty: it takes work."""
    is_reachable: bool = True
    """It could start a container, were it not cordoned."""
    is_leader: bool = False
    disk_mib: int = 0
    disk_free_mib: int = 0
    is_disk_full: bool = False
    """Only the state's reserve is free, so a container that writes would be ended."""
    has_unsent_files: bool = False
    """The disk counts as full only until the files of ended jobs have reached other hosts."""
    is_disk_short: bool = False
    """Little more than the reserve is free, so other hosts are preferred."""
    cpu_used: float = 0.0
    """Cores that were busy lately, whoever used them."""
    memory_free_mib: int = 0
    """What programs could have got at its last report."""
    withheld: frozenset[str] = frozenset()
    """Its GPUs that are given to nobody. Work that needs them waits."""
    by_hand: tuple[HandUse, ...] = ()
    """A GPU of which such a use leaves nothing is also among ``withheld``."""
    taken_memory_mib: int = 0
    """The part of its capacity that programs outside hostd hold."""
    conditions: tuple[Condition, ...] = ()
    """Its disks and mounts that stall or fail."""
    former_names: tuple[str, ...] = ()
    """Work that asks for one of these still runs here."""
    architecture: str = ""
    """Of its processor. A host that has not said is assumed to run any image."""
    emulates: tuple[str, ...] = ()

    @property
    def usable(self) -> Resources:
        """Its capacity without what is withheld, used by hand, or taken by other programs."""
        gpus = tuple(gpu for gpu in self.capacity.gpus if gpu.id not in self.withheld)
        memory_mib = self.capacity.memory_mib - self.taken_memory_mib
        left = self.capacity._replace(gpus=gpus, memory_mib=memory_mib)
        for use in self.by_hand:
            part = tuple((gpu, use.memory_mib) for gpu in gpus if gpu.id == use.gpu_id)
            left = left.minus(Resources(parts=part))
        return left

    def counts_as(self, other: Host) -> bool:
        """Return whether the ledger's sums are the same for both."""
        return (
            self.capacity == other.capacity
            and self.withheld == other.withheld
            and self.by_hand == other.by_hand
            and self.taken_memory_mib == other.taken_memory_mib
        )


class Lease(NamedTuple):
    """Backfilled work has room that is reserved for another request."""

    request_id: str
    until_us: float
    """When the reservation was due."""


@dataclass(frozen=True, slots=True)
class Placement:
    """Where one container starts."""

    host_id: HostId
    gpus: tuple[str, ...]
    lease: Lease | None = None
    gang: str = ""
    """Its id: the tasks of an array are gangs of one request."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Allocation:
    """One container's part of a host."""

    held: HeldAllocation
    host_id: HostId
    submitted_at_us: int = 0
    started_at_us: int = 0
    likeness: tuple[str, ...] = ()
    """Of its request; empty when that is not known, or tells nothing of its duration."""
    request: AllocationRequest | None = None
    """None: it was found in a host's report."""
    lease: Lease | None = None
    gang_id: str = ""
    saved_at_us: int = 0
    """When its last checkpoint was saved."""
    is_stopping: bool = False
    is_unused: bool = False
    """Its GPUs have been unused for so long that it ends for whoever needs them."""
    is_starting: bool = False
    is_lending: bool = False
    """It only waits for calls that it made, which may use its cores, memory and slot."""

    @classmethod
    def of(
        cls,
        allocation_id: str,
        request: AllocationRequest,
        placement: Placement,
        started_at_us: int,
    ) -> Allocation:
        """Of one container of a request."""
        limit_s = request.time_limit_s
        ends_by_us = None if limit_s is None else started_at_us + round(limit_s * 1e6)
        return cls(
            held=request.held(allocation_id, placement.gpus, ends_by_us),
            host_id=placement.host_id,
            submitted_at_us=request.submitted_at_us,
            started_at_us=started_at_us,
            likeness=request.likeness,
            request=request,
            lease=placement.lease,
            gang_id=placement.gang,
        )

    @property
    def id(self) -> str:
        """Of the container."""
        return self.held.id

    @property
    def priority(self) -> int:
        """Among its owner's work."""
        return self.request.priority if self.request else 0

    @property
    def members(self) -> int:
        """Containers that end if this one is preempted."""
        return self.request.count if self.request else 1

    @property
    def gang(self) -> str:
        """The same for all of those."""
        if self.request is None or self.request.count == 1:
            return self.id
        return self.gang_id or self.request.id

    @property
    def is_scavenger(self) -> bool:
        """Whether it costs its owner nothing."""
        return self.request is not None and self.request.work_class == "scavenger"

    @property
    def may_be_preempted(self) -> bool:
        """As far as its kind and class go."""
        request = self.request
        if request is None or not request.is_preemptible or self.is_stopping:
            return False
        return request.work_class in ("normal", "scavenger")


class Account:
    """The allocations of one host, and their sums. Only the ledger changes it."""

    __slots__ = ("allocations", "entries", "free", "host", "images", "lent", "offer", "shares")

    def __init__(self, host: Host) -> None:
        self.host = host
        self.offer = amounts_of(host.usable)
        self.allocations: dict[str, Allocation] = {}
        self.shares: dict[str, Resources] = {}
        """What each allocation takes."""
        self.free = host.usable
        """Below zero while nested calls use what is lent, or after the host has shrunk."""
        self.lent = NOTHING
        self.entries = 0
        """Grows with each allocation, so that whoever looks now and then misses no short one."""
        self.images: dict[str, None] = {}
        """Used there before, so that most of their content is there."""

    def lent_to(self, request: AllocationRequest) -> Resources:
        """What a nested request may use here beyond what is free."""
        parent = self.allocations.get(request.parent)
        if parent is None or parent.is_lending:
            return self.lent
        return self.lent.plus(Resources(cpu=parent.held.cpu, memory_mib=parent.held.memory_mib))

    def add(self, allocation: Allocation) -> None:
        """Count an allocation."""
        held = allocation.held
        share = one_container(
            SLOTS[held.kind],
            cpu=held.cpu,
            memory_mib=held.memory_mib,
            is_starting=allocation.is_starting,
        )
        if allocation.is_lending:
            self.lent = self.lent.plus(share)  # Not its GPUs: its data is in them.
        if held.gpus:
            usable = self.host.usable
            gpus = (gpu for gpu in usable.devices if gpu.id in held.gpus)
            own = (gpu for gpu in self.host.capacity.gpus if gpu.id in held.gpus)
            share = with_gpu_memory(share, own, held.gpu_memory_mib)
            share = share.with_gpu_memory((g, g.part_mib(held) or g.memory_mib) for g in gpus)
            if usable.parts:  # Its end would not free what is used by hand.
                share = share.with_gpu_memory((share.gpu_memory() & usable.gpu_memory()).items())
        self.allocations[held.id], self.shares[held.id] = allocation, share
        self.free = self.free.minus(share)
        self.entries += 1

    def remove(self, allocation_id: str) -> None:
        """Count an allocation no more."""
        allocation, share = self.allocations.pop(allocation_id), self.shares.pop(allocation_id)
        if allocation.is_lending:  # It has not lent the memory that it asked for on its GPUs.
            self.lent = self.lent.minus(share._replace(memory_mib=allocation.held.memory_mib))
        self.free = self.free.plus(share)
        if share.devices:
            # A container of an earlier leader may have been reported with the same GPU.
            holders = (each for each in self.shares.values() if each.gpus or each.parts)
            left = reduce(Resources.minus, holders, self.host.usable)
            self.free = self.free._replace(gpus=left.gpus, parts=left.parts)

    def gpus_of(self, held: HeldAllocation) -> float:
        """The GPUs that an allocation counts as: a shared one by its fraction."""
        if not (held.gpus and (held.gpu_memory_mib or self.host.capacity.has_unified_gpu)):
            return len(held.gpus)
        known = {gpu.id: gpu.fraction(gpu.part_mib(held)) for gpu in self.host.capacity.gpus}
        return sum(known.get(each, 1) for each in held.gpus)


class Ledger:
    """Hosts and allocations."""

    def __init__(self) -> None:
        self.accounts: dict[HostId, Account] = {}
        self.allocations: dict[str, Allocation] = {}
        self.costs: dict[str, float] = {}
        """Of each allocation; see ``fair_share``."""
        self.held: dict[str, float] = {}
        """Their sum for each owner who holds any."""
        self.holdings: dict[str, dict[Kind, float]] = {}
        """What these owners hold of each kind. Scavengers count in neither."""
        self.by_hand: dict[str, dict[Kind, float]] = {}
        """The GPUs that owners use outside hostd. They count in ``held``, not in ``holdings``."""
        self.scavengers: dict[str, int] = {}
        self.gpus_held: dict[str, float] = {}
        """By owner, in all classes."""
        self.stopping: set[str] = set()
        """The containers that have been told to end, but for those of functions."""
        self.unused: set[str] = set()
        self.volumes: dict[VolumeUse, Whereabouts] = {}
        """Where the volumes of waiting jobs are; empty on a single host."""
        self.new_images: dict[str, tuple[HostId, int]] = {}
        """The images that are still being copied, each with the host that has it and its size."""
        self.lab = NOTHING
        """All hosts together, also those that are away."""
        self.all_gpus: Kind = frozenset()
        self.edition = object()
        """This is replaced whenever ``asked`` may give other answers."""
        self._counts: dict[str, int] = {}
        self._sizes: dict[str, float] = {}
        self._asked: dict[Shape, Amounts] = {}

    def size(self, wish: str) -> float:
        """The GPUs that a wish counts as before it is known which it gets."""
        if wish not in self._sizes:
            if len(self._sizes) >= SHAPES_MAX:
                self._sizes.clear()
            self._sizes[wish] = size_of(wish, self.lab.gpus)
        return self._sizes[wish]

    def cost(self, shape: Shape) -> float:
        """Of one container of a shape, if it gets its first wish."""
        return cost(shape.need, self.size(shape.gpu[0]) if shape.gpu else 0, self.lab)

    def asked(self, shape: Shape) -> Amounts:
        """What all containers of one copy of a request take, if they get their first wish."""
        if (found := self._asked.get(shape)) is None:
            found = {}
            kinds = [wish.partition(":")[0] for wish in shape.gpu]
            models = frozenset(m for m in self.all_gpus if any(is_kind(m, k) for k in kinds))
            certain = certain_share(shape, self.lab) if models else None
            if models and certain is None:
                found[models] = self.size(shape.gpu[0]) * shape.members
            add_to(found, amounts_of(certain or shape.need), shape.members)
            if len(self._asked) >= SHAPES_MAX:
                self._asked.clear()
            self._asked[shape] = found
        return found

    def amounts(self, allocation: Allocation) -> Amounts:
        """What an allocation holds of each kind."""
        return amounts_of(self.accounts[allocation.host_id].shares[allocation.id])

    def _charge(self, allocation: Allocation) -> None:
        held = allocation.held
        account = self.accounts[allocation.host_id]
        self.costs[held.id] = cost(account.shares[held.id], account.gpus_of(held), self.lab)
        self._count(allocation, 1)

    def _count(self, allocation: Allocation, sign: int) -> None:
        """Add an allocation to its owner's sums, or take it out."""
        owner = allocation.held.owner
        _bump(
            self.gpus_held, owner, sign * self.accounts[allocation.host_id].gpus_of(allocation.held)
        )
        if allocation.is_unused:
            (self.unused.add if sign > 0 else self.unused.remove)(allocation.id)
        if allocation.is_stopping:
            (self.stopping.add if sign > 0 else self.stopping.remove)(allocation.id)
        if allocation.is_scavenger:
            _bump(self.scavengers, owner, sign)
        elif _bump(self._counts, owner, sign):
            self.held[owner] = self.held.get(owner, 0.0) + sign * self.costs[allocation.id]
            add_to(self.holdings.setdefault(owner, {}), self.amounts(allocation), sign)
        else:
            del self.held[owner], self.holdings[owner]

    def _charge_anew(self) -> None:
        """The lab has another size."""
        sizes = (each.host.capacity for each in self.accounts.values())
        self.lab = reduce(Resources.plus, sizes, NOTHING)
        self.all_gpus = frozenset(gpu.model for gpu in self.lab.gpus)
        self.edition = object()
        self.costs, self.held, self.holdings, self._asked, self.stopping = {}, {}, {}, {}, set()
        self.scavengers, self.gpus_held, self._counts, self._sizes = {}, {}, {}, {}
        for allocation in self.allocations.values():
            self._charge(allocation)
        self.by_hand = {}
        for account in self.accounts.values():
            self._charge_hand_uses(account.host)

    def _charge_hand_uses(self, host: Host) -> None:
        models = {gpu.id: frozenset({gpu.model}) for gpu in host.capacity.gpus}
        for owner, gpu_id, _, gpus in host.by_hand:
            if gpus and gpu_id in models:
                _bump(self._counts, owner, 1)
                _bump(self.gpus_held, owner, gpus)
                self.held[owner] = self.held.get(owner, 0.0) + gpus / len(self.lab.gpus)
                add_to(self.by_hand.setdefault(owner, {}), {models[gpu_id]: gpus})

    def set_host(self, host: Host) -> None:
        """Add a host, or replace what is known of it; its allocations stay."""
        account = self.accounts.get(host.id)
        if account is not None and account.host.counts_as(host):
            account.host = host
            return
        self.accounts[host.id] = recounted = Account(host)
        if account is not None:
            recounted.images = account.images
            for allocation in account.allocations.values():
                recounted.add(allocation)
        self._charge_anew()

    def remove_host(self, host_id: HostId) -> None:
        """Forget a host and its allocations."""
        for allocation_id in self.accounts.pop(host_id).allocations:
            del self.allocations[allocation_id]
            self.unused.discard(allocation_id)
        self._charge_anew()

    def note_images(self, host_id: HostId, images: Collection[str]) -> None:
        """The content of these is on the host, or is about to be."""
        known = self.accounts[host_id].images
        known.update(dict.fromkeys(images))
        while len(known) > IMAGES_MAX:
            del known[next(iter(known))]

    def put(self, allocation: Allocation) -> None:
        """Add an allocation, or replace the one with its id."""
        self.release(allocation.id)
        host_id = allocation.host_id
        if host_id not in self.accounts:
            closed = "not heard from yet"
            self.set_host(
                Host(id=host_id, name=host_id, capacity=NOTHING, closed=closed, is_reachable=False)
            )
        self.accounts[host_id].add(allocation)
        self.allocations[allocation.id] = allocation
        self._charge(allocation)

    def release(self, allocation_id: str) -> bool:
        """Free what an allocation holds; whether there was one."""
        allocation = self.allocations.pop(allocation_id, None)
        if allocation is None:
            return False
        self._count(allocation, -1)
        del self.costs[allocation_id]
        self.accounts[allocation.host_id].remove(allocation_id)
        return True

    def mark(self, allocation_id: str, *, is_lending: bool) -> None:
        """An allocation has started, and lends its share or does not; nothing if it is gone."""
        if (allocation := self.allocations.get(allocation_id)) is not None:
            self.put(replace(allocation, is_starting=False, is_lending=is_lending))

    def amend(self, allocation: Allocation) -> None:
        """Replace an allocation by one that differs in nothing that is counted."""
        self.allocations[allocation.id] = allocation
        self.accounts[allocation.host_id].allocations[allocation.id] = allocation

    @property
    def capacity(self) -> Resources:
        """Of all hosts that can be reached."""
        hosts = (account.host for account in self.accounts.values())
        return reduce(
            Resources.plus, (each.capacity for each in hosts if each.is_reachable), NOTHING
        )

    def check(self) -> None:
        """Assert that free + held == capacity on every host."""
        assert self.allocations == {
            key: each
            for account in self.accounts.values()
            for key, each in account.allocations.items()
        }
        assert self.stopping == {key for key, each in self.allocations.items() if each.is_stopping}
        paid = [each for each in self.allocations.values() if not each.is_scavenger]
        for owner in {*self.held, *(each.held.owner for each in paid)}:
            own = (each.id for each in paid if each.held.owner == owner)
            by_hand = sum(self.by_hand.get(owner, {}).values()) / max(len(self.lab.gpus), 1)
            expected = sum(self.costs[key] for key in own) + by_hand
            assert abs(self.held[owner] - expected) < (1e-5 if by_hand else 1e-9), owner
        for account in self.accounts.values():
            held = reduce(Resources.plus, account.shares.values(), NOTHING)
            total, capacity = account.free.plus(held), account.host.usable
            assert total._replace(gpus=()) == capacity._replace(gpus=()), (total, capacity)
            assert set(total.gpus) == set(capacity.gpus), (total, capacity)
            assert set(held.gpus).isdisjoint(account.free.gpus), (held, account.free)


def _bump[N: (int, float)](counts: dict[str, N], key: str, more: N) -> N:
    """Change a count, which is kept only while it is not zero; the new one."""
    if count := round(counts.pop(key, 0) + more, CPU_DIGITS):
        counts[key] = count
    return count
