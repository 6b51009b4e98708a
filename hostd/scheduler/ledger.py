"""The ledger: the only record of what each host has and who holds which part of it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import reduce

from hostd.ids import HostId
from hostd.model.allocations import HeldAllocation
from hostd.scheduler.fair_share import cost
from hostd.scheduler.request import SLOTS, AllocationRequest, Shape
from hostd.scheduler.resources import NOTHING, Resources, one_container

IMAGES_MAX = 1_000
"""Remembered for each host."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """A host as the leader knows it."""

    id: HostId
    name: str
    capacity: Resources
    """NOTHING until it has reported."""
    labels: Mapping[str, str] = field(default_factory=dict)
    closed: str = ""
    """Why it takes no work, to follow "is": ``cordoned (fan swap)``. Empty: it takes work."""
    is_reachable: bool = True
    """It could start a container, were it not cordoned."""
    is_leader: bool = False
    disk_mib: int = 0
    disk_free_mib: int = 0
    cpu_used: float = 0.0
    """Cores that were busy lately, whoever used them."""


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
    saved_at_us: int = 0
    """When it last saved its files."""
    is_stopping: bool = False
    is_starting: bool = False
    is_lending: bool = False
    """It only waits for calls that it made, which may use its cores, memory and slot."""

    @property
    def id(self) -> str:
        """Of the container."""
        return self.held.id


class Account:
    """The allocations of one host, and their sums. Only the ledger changes it."""

    __slots__ = ("allocations", "free", "host", "images", "lent", "shares")

    def __init__(self, host: Host) -> None:
        self.host = host
        self.allocations: dict[str, Allocation] = {}
        self.shares: dict[str, Resources] = {}
        """What each allocation takes."""
        self.free = host.capacity
        """Below zero while nested calls use what is lent, or after the host has shrunk."""
        self.lent = NOTHING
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
            gpus = tuple(gpu for gpu in self.host.capacity.gpus if gpu.id in held.gpus)
            share = share._replace(gpus=gpus)
        self.allocations[held.id], self.shares[held.id] = allocation, share
        self.free = self.free.minus(share)

    def remove(self, allocation_id: str) -> None:
        """Count an allocation no more."""
        allocation, share = self.allocations.pop(allocation_id), self.shares.pop(allocation_id)
        if allocation.is_lending:
            self.lent = self.lent.minus(share)
        self.free = self.free.plus(share)
        if share.gpus:
            # A container of an earlier leader may have been reported with the same GPU.
            taken = {gpu.id for each in self.shares.values() for gpu in each.gpus}
            gpus = tuple(gpu for gpu in self.host.capacity.gpus if gpu.id not in taken)
            self.free = self.free._replace(gpus=gpus)


class Ledger:
    """Hosts and allocations."""

    def __init__(self) -> None:
        self.accounts: dict[HostId, Account] = {}
        self.allocations: dict[str, Allocation] = {}
        self.costs: dict[str, float] = {}
        """Of each allocation; see ``fair_share``."""
        self.held: dict[str, float] = {}
        """Their sum for each owner who holds any."""
        self._counts: Counter[str] = Counter()
        self._lab = NOTHING
        """All hosts together, also those that are away."""

    def cost(self, shape: Shape) -> float:
        """Of one container of a shape, if it gets its first wish."""
        gpus = int(shape.gpu[0].partition(":")[2]) if shape.gpu else 0
        return cost(shape.need, gpus, self._lab)

    def _charge(self, allocation: Allocation) -> None:
        held = allocation.held
        share = self.accounts[allocation.host_id].shares[held.id]
        self.costs[held.id] = amount = cost(share, len(held.gpus), self._lab)
        self.held[held.owner] = self.held.get(held.owner, 0.0) + amount
        self._counts[held.owner] += 1

    def _charge_anew(self) -> None:
        """The lab has another size."""
        sizes = (each.host.capacity for each in self.accounts.values())
        self._lab = reduce(Resources.plus, sizes, NOTHING)
        self.costs, self.held, self._counts = {}, {}, Counter()
        for allocation in self.allocations.values():
            self._charge(allocation)

    def set_host(self, host: Host) -> None:
        """Add a host, or replace what is known of it; its allocations stay."""
        account = self.accounts.get(host.id)
        if account is not None and account.host.capacity == host.capacity:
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
        self.accounts[allocation.host_id].remove(allocation_id)
        owner = allocation.held.owner
        self.held[owner] -= self.costs.pop(allocation_id)
        self._counts[owner] -= 1
        if not self._counts[owner]:
            del self.held[owner], self._counts[owner]
        return True

    def mark(self, allocation_id: str, *, is_lending: bool) -> None:
        """An allocation has started, and lends its share or does not; nothing if it is gone."""
        if (allocation := self.allocations.get(allocation_id)) is not None:
            self.put(replace(allocation, is_starting=False, is_lending=is_lending))

    def amend(self, allocation: Allocation) -> None:
        """Replace an allocation by one that holds the same."""
        self.allocations[allocation.id] = allocation
        self.accounts[allocation.host_id].allocations[allocation.id] = allocation

    @property
    def capacity(self) -> Resources:
        """Of all hosts that can be reached."""
        hosts = (account.host for account in self.accounts.values())
        return reduce(
            Resources.plus, (each.capacity for each in hosts if each.is_reachable), NOTHING
        )

    def gpu_holders(self) -> dict[tuple[HostId, str], HeldAllocation]:
        """Who has each GPU that is in use, by its host and id."""
        return {
            (each.host_id, gpu_id): each.held
            for each in self.allocations.values()
            for gpu_id in each.held.gpus
        }

    def check(self) -> None:
        """Assert that free + held == capacity on every host."""
        assert self.allocations == {
            key: each
            for account in self.accounts.values()
            for key, each in account.allocations.items()
        }
        for owner in {*self.held, *(each.held.owner for each in self.allocations.values())}:
            own = (key for key, each in self.allocations.items() if each.held.owner == owner)
            assert abs(self.held[owner] - sum(self.costs[key] for key in own)) < 1e-9, owner
        for account in self.accounts.values():
            held = reduce(Resources.plus, account.shares.values(), NOTHING)
            total, capacity = account.free.plus(held), account.host.capacity
            assert total._replace(gpus=()) == capacity._replace(gpus=()), (total, capacity)
            assert set(total.gpus) == set(capacity.gpus), (total, capacity)
            assert set(held.gpus).isdisjoint(account.free.gpus), (held, account.free)
