"""Cloud pools as the scheduler sees them: which a request may use, and what stops it. Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Literal, NamedTuple

import msgspec

from hostd.errors import NoCapacityError
from hostd.ids import HostId
from hostd.model import GPU
from hostd.model.cloud import Offer, Pool, Rest
from hostd.scheduler import feasible
from hostd.scheduler.gpu_names import NOMINAL_SHARE
from hostd.scheduler.ledger import Host
from hostd.scheduler.request import ALL_POOLS, LAB, AllocationRequest, CloudWish, VolumeUse
from hostd.scheduler.resources import Resources
from hostd.scheduler.rules import Rules

MEMORY_SEEN: Final = 0.925
"""Of a type's listed memory, the part that its kernel has."""
SYSTEM_DISK_MIB: Final = 12 * 1_024
"""The part of an instance's disk that its system and hostd are assumed to take."""
EC2_GPU_SYSTEM_DISK_MIB: Final = 60 * 1_024
"""The same for EC2's default GPU image, which has several CUDA toolkits of about 10 GB each."""
DISK_PRICE: Final = 0.10 / 730
"""Dollars an hour for each GiB that a disk has beyond the pool's own size."""
FIRST_PAID_S: Final = 960
"""What a launch reserves: five minutes for the machine to boot, and its first lease."""
POOLS_TOLD_MAX: Final = 3


class Machine(NamedTuple):
    """An offer, and the host that it would make."""

    offer: Offer
    host: Host
    disk_gib: int
    """The size of its boot disk."""
    boot_room_mib: int
    """What the system is assumed to leave of that."""

    @property
    def room_mib(self) -> int:
        """The disk space for hostd. It is never measured, so that it holds for the instance too."""
        return max(self.boot_room_mib, (self.offer.local_disk_gib or 0) * 1_024)

    def with_room(self, mib: int) -> Machine:
        """Return the machine with a boot disk that is large enough, and the price of that."""
        if mib <= self.room_mib:
            return self
        more_gib = math.ceil((mib - self.boot_room_mib) / 1_024)
        price = round(self.offer.price + more_gib * DISK_PRICE, 6)
        return self._replace(
            offer=msgspec.structs.replace(self.offer, price=price),
            disk_gib=self.disk_gib + more_gib,
            boot_room_mib=self.boot_room_mib + more_gib * 1_024,
        )

    def suits(self, request: AllocationRequest) -> bool:
        """Whether one container could run on it, whatever sites the request avoids."""
        constraints = request.constraints._replace(avoided=())
        return (
            feasible.matches(constraints, self.host)
            and constraints.disk_mib <= self.host.disk_free_mib
            and feasible.fits(request.shape, self.host.capacity)
        )


def machine_of(
    pool: Pool, offer: Offer, slots: Resources, memory_share: float, disk_gib: int = 0
) -> Machine:
    """As far as the cloud's list tells; ``slots`` has the places that a host has by default."""
    model = f"{offer.gpu_model} {round(offer.gpu_memory_mib / 1_024)}GB"
    mib = int(offer.gpu_memory_mib * NOMINAL_SHARE)
    name, disk_gib = f"{offer.type} of pool {pool.name}", disk_gib or pool.disk_gib
    has_large_image = pool.provider == "aws" and offer.gpus and not pool.image
    system_mib = EC2_GPU_SYSTEM_DISK_MIB if has_large_image else SYSTEM_DISK_MIB
    boot_room_mib = max(disk_gib * 1_024 - system_mib, 0)
    local_mib = (offer.local_disk_gib or 0) * 1_024
    host = Host(
        id=HostId(f"{pool.name}/{offer.type}/{offer.zone}"),
        name=name,
        site=pool.name,
        architecture=offer.architecture,
        capacity=slots._replace(
            cpu=float(offer.cpu),
            memory_mib=int(offer.memory_mib * MEMORY_SEEN * memory_share),
            gpus=tuple(
                GPU(id=str(n), model=model, minor=n, memory_mib=mib) for n in range(offer.gpus)
            ),
        ),
        labels={"pool": pool.name, "zone": offer.zone, "type": offer.type},
        disk_mib=max(disk_gib * 1_024, local_mib),
        disk_free_mib=max(boot_room_mib, local_mib),
    )
    return Machine(offer, host, disk_gib, boot_room_mib)


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolState:
    """A pool at one moment."""

    pool: Pool
    machines: Sequence[Machine]
    """The cheapest first."""
    boot_s: float
    link_bytes_per_s: float = 0.0
    """The measured rate from the lab to its instances; 0: none has measured it."""
    halt: str = ""
    """Why it launches nothing, to follow "is"; empty: it does."""
    is_emptied: bool = False
    """Its instances take no more work."""
    is_removed: bool = False
    rests: Mapping[tuple[str, str], Rest] = field(default_factory=dict)
    """By type and zone."""
    left: Mapping[str, float] = field(default_factory=dict)
    """Dollars that are neither spent nor reserved: of the pool under "", and by user."""
    user_budget: float = math.inf
    """What is left to the other users."""
    barred: frozenset[str] = frozenset()
    """Users whose budgets allow no more work on its instances."""

    @property
    def wait_s(self) -> float:
        """Work that would wait longer gets an instance."""
        return self.boot_s + self.pool.burst_after_s

    def left_to(self, user: str) -> float:
        """Of a user's budget, or of the pool's."""
        return self.left.get(user, self.user_budget if user else math.inf)

    def launchable(self, dollars: float, room_mib: int = 0) -> list[Machine]:
        """As far as pauses, refusals and so much money go; each with so much room on its disk."""
        return [
            each
            for each in (one.with_room(room_mib) for one in (() if self.halt else self.machines))
            if (each.offer.type, each.offer.zone) not in self.rests
            and first_cost(each.offer) <= dollars
        ]

    def admits(self, owner: str, rules: Rules) -> bool:
        """Whether somebody is among its users."""
        return is_among(owner, self.pool.users, rules)


Threshold = Callable[[AllocationRequest, PoolState], str]
"""Says which wait of a request is worth an instance of a pool."""


class InstanceState(NamedTuple):
    """A launch that is not gone."""

    id: str
    host_id: HostId
    pool: str
    machine: Machine
    stage: Literal["booting", "ready", "leaving", "trial"]
    """A trial gets no work, and counts only against ``max``."""
    created_at_us: int
    ends_at_us: int
    idle_since_us: int = 0
    """0: it has work, or is not ready."""
    is_expected: bool = False
    """It is ready, and its host has been away so briefly that it still counts as room."""
    text: str = ""
    """Booting: what it does or lacks. Leaving: why."""
    volumes: frozenset[VolumeUse] = frozenset()
    """Its jobs have mounted these, so they need not cross the link again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cloud:
    """All pools, instances and rented machines."""

    pools: Mapping[str, PoolState] = field(default_factory=dict)
    instances: Sequence[InstanceState] = ()
    rented: Mapping[HostId, tuple[str, ...]] = field(default_factory=dict)
    """Who may use each rented machine. The allocator fills this in from its hosts."""

    def of_pool(self, name: str) -> list[InstanceState]:
        """The instances of one pool."""
        return [each for each in self.instances if each.pool == name]

    @property
    def terms(self) -> list[object]:
        """All that decides where a request may run."""
        pools = [(p.pool, p.machines, p.is_removed, p.barred) for p in self.pools.values()]
        return [*pools, self.rented]

    def booting(self) -> list[tuple[int, Host]]:
        """When each instance that boots is expected to be ready, and the host that it will be."""
        return [
            (
                each.created_at_us + round(self.pools[each.pool].boot_s * 1e6),
                replace(each.machine.host, id=each.host_id),
            )
            for each in self.instances
            if each.stage == "booting"
        ]

    def draining(self, reasons: Mapping[str, str]) -> Cloud:
        """The same, with these instances leaving."""
        instances = [
            each._replace(stage="leaving", text=reasons[each.id]) if each.id in reasons else each
            for each in self.instances
        ]
        return replace(self, instances=instances)

    def host_of(self, guest: Host) -> Host:
        """A guest with its site, and closed unless its launch is ready for work."""
        if guest.rented_for is not None:
            return replace(guest, site=guest.id)
        instance = next((each for each in self.instances if each.host_id == guest.id), None)
        if instance is None:
            closed = "no instance of a pool" if self.pools else guest.closed
            return replace(guest, site=ALL_POOLS, closed=closed)
        closed = {
            "booting": "booting",
            "ready": guest.closed,
            "leaving": f"being drained ({instance.text})",
            "trial": "on trial",
        }[instance.stage]
        return replace(guest, site=instance.pool, closed=closed)

    def named(self, request: AllocationRequest) -> Iterator[PoolState]:
        """The pools that a request means, whoever asks and whatever it needs."""
        wish = request.cloud
        if wish.cloud == "never" or request.count > 1:
            return
        if request.work_class == "scavenger" and not wish.is_choice:
            return
        for state in self.pools.values():
            if not state.is_removed and is_meant(state.pool, wish):
                yield state

    def usable(self, request: AllocationRequest, rules: Rules) -> list[PoolState]:
        """Those of them that its owner may use."""
        return [each for each in self.named(request) if each.admits(request.owner, rules)]

    def named_rented(self, request: AllocationRequest) -> list[HostId]:
        """Return the rented machines that a request means, whoever asks.

        They have no provider or region. Scavengers may use them, since their work costs nothing.
        """
        wish = request.cloud
        if wish.cloud not in ("auto", "only") or wish.regions or request.count > 1:
            return []
        return list(self.rented)

    def usable_rented(self, request: AllocationRequest, rules: Rules) -> list[HostId]:
        """Return those of them that its owner may use, and that may have what it brings."""
        named = _not_withheld(request, self.named_rented(request))
        return [each for each in named if is_among(request.owner, self.rented[each], rules)]

    def placed(self, request: AllocationRequest, rules: Rules) -> AllocationRequest:
        """The request, with the sites that it must avoid at present.

        A ``cloud=`` or ``region=`` that no pool can fulfil means the lab, as it does without pools.
        """
        wish, before = request.cloud, request.constraints
        sites: list[str] = [*self.pools, *self.rented]
        if not (sites or before.avoided) and wish.cloud == "auto" and not wish.regions:
            return request
        usable = self.usable(request, rules)
        is_only = wish.cloud == "only" or (
            wish.is_choice and any(one.suits(request) for each in usable for one in each.machines)
        )
        open_to = {each.pool.name for each in usable if request.owner not in each.barred}
        open_to.update(self.usable_rented(request, rules))
        avoided = tuple(name for name in sites if name not in open_to)
        if not open_to and (sites or wish.is_choice or wish.cloud == "never"):
            avoided = (ALL_POOLS,)
        avoided += (LAB,) if is_only else ()
        if avoided == before.avoided:
            return request
        return replace(request, constraints=before._replace(avoided=avoided))

    def possible_hosts(
        self, request: AllocationRequest, hosts: Sequence[Host], rules: Rules
    ) -> list[Host]:
        """Of the hosts and of those that pools could launch, the ones that a request may ever use.

        Raises:
            NoCapacityError: it runs only in the cloud, and has no pool or rented machine.
        """
        named = list(self.named(request))
        # Functions are checked before their owner is known.
        pools = self.usable(request, rules) if request.owner else named
        named_rented = self.named_rented(request)
        rented = (
            self.usable_rented(request, rules)
            if request.owner
            else _not_withheld(request, named_rented)
        )
        if request.cloud.cloud == "only" and not (pools or rented):
            why = "there is no pool for it"
            if named_rented:
                why = f"{request.owner} may not use any rented machine"
            if named:
                why = f"{request.owner} may not use pool {named[0].pool.name}"
            raise NoCapacityError(
                f"{request.title} shall run only in the cloud, but {why}",
                hint="hostctl cloud list shows the pools; an administrator adds or changes them",
            )
        sites = {each.pool.name for each in pools}.union(rented)
        if request.cloud.cloud != "only":
            sites.add(LAB)
        if not self.pools and request.cloud.cloud != "never":
            sites.add(ALL_POOLS)
        launchable = (one.host for each in pools for one in each.machines)
        return [*(each for each in hosts if each.site in sites), *launchable]

    def sentence(
        self, request: AllocationRequest, rules: Rules, threshold: Threshold, *, now_us: int
    ) -> str:
        """What the cloud does for a request that waits, or why nothing; empty: it is no option."""
        suited = [p for p in self.named(request) if any(m.suits(request) for m in p.machines)]
        if not suited:
            needs_pool = request.cloud.cloud == "only" and not self.usable_rented(request, rules)
            return "no pool has a machine for it" if needs_pool else ""
        told = (
            self._told(each, request, rules, threshold, now_us) for each in suited[:POOLS_TOLD_MAX]
        )
        return "; ".join(told)

    def _told(
        self,
        state: PoolState,
        request: AllocationRequest,
        rules: Rules,
        threshold: Threshold,
        now_us: int,
    ) -> str:
        pool, owner = state.pool, request.owner
        if not state.admits(owner, rules):
            return f"{owner or 'work without an owner'} may not use pool {pool.name}"
        machines = [each for each in state.machines if each.suits(request)]
        rests = [state.rests.get((each.offer.type, each.offer.zone)) for each in machines]
        refusal = max(filter(None, rests), key=lambda each: each.until_us, default=None)
        refused = f"{refusal.type} in {refusal.zone}: {refusal.reason}" if refusal else ""
        instances = self.of_pool(pool.name)
        for each in instances if owner not in state.barred else ():
            is_passed = each.host_id in request.constraints.passed_over
            if each.stage == "booting" and each.machine.suits(request) and not is_passed:
                age_s, offer = max(now_us - each.created_at_us, 0) / 1e6, each.machine.offer
                details = [f"{offer.type} of pool {pool.name}", each.text]
                return (
                    f"instance booting, {age_s:.0f} s of about {state.boot_s:.0f}"
                    f" ({', '.join(filter(None, details))})"
                ) + (f", after the cloud refused {refused}" if refused else "")
        if state.halt:
            return f"pool {pool.name} is {state.halt}"
        ready = [each for each, rest in zip(machines, rests, strict=True) if rest is None]
        dollars = first_cost((ready or machines)[0].offer)
        if state.left_to("") < dollars:
            return f"budget used up in pool {pool.name}"
        if owner in state.barred or state.left_to(owner) < dollars:
            return f"{owner}'s budget used up in pool {pool.name}"
        if len(instances) >= pool.max:
            return f"pool {pool.name} has its maximum of {pool.max} instance{'s' * (pool.max != 1)}"
        if not ready:
            again_s = (min(each.until_us for each in rests if each) - now_us) / 1e6
            return f"the cloud refused {refused}; pool {pool.name} tries again in {again_s:.0f} s"
        wait = threshold(request, state)
        return f"pool {pool.name} launches an instance if it would wait over {wait}"


def is_among(owner: str, users: Sequence[str], rules: Rules) -> bool:
    """Return whether a list of users and groups names somebody. An empty one names everybody."""
    top = rules.top(owner)
    is_member = top.kind == "group" and (top.name in users or f"@{top.name}" in users)
    return not users or owner in users or is_member


def first_cost(offer: Offer) -> float:
    """The dollars that a budget must have left for a launch."""
    return offer.price * FIRST_PAID_S / 3_600


def _not_withheld(request: AllocationRequest, rented: list[HostId]) -> list[HostId]:
    withheld = request.withheld
    return rented if withheld is None else [each for each in rented if each == withheld.but_on]


def is_meant(pool: Pool, wish: CloudWish) -> bool:
    """Whether a wish allows a pool."""
    return (
        wish.cloud in ("auto", "only", pool.provider, pool.name)
        and (not wish.regions or any(is_in(pool.region, each) for each in wish.regions))
        and (wish.allows_spot or not pool.is_spot)
    )


def is_in(region: str, wanted: str) -> bool:
    """Whether a cloud's region is meant by a name such as ``eu``, ``us-east`` or ``us-east-1``."""
    own, asked = (
        re.findall(r"[a-z]+|[0-9]+", text.lower().replace("europe", "eu").replace("asia", "ap"))
        for text in (region, wanted)
    )
    return bool(asked) and own[: len(asked)] == asked
