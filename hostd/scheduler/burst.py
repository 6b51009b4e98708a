"""The part of a pass that decides which instances are launched and which are drained. Pure.

Work that would wait longer than a boot gets room on instances that are booting, else the cheapest
machine that suits it, with a disk for its volumes. Then come ``min`` and ``spare``. What none of
these needs is drained once it has been idle.
"""

from __future__ import annotations

import math
import statistics
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final, NamedTuple

from hostd.ids import HostId
from hostd.model.allocations import gpu_memory_of
from hostd.scheduler import feasible
from hostd.scheduler.durations import Durations
from hostd.scheduler.gpu_names import memory_gib_of
from hostd.scheduler.ledger import Host, Ledger
from hostd.scheduler.pools import Cloud, InstanceState, Machine, PoolState, first_cost
from hostd.scheduler.reclaim import Reclaimable, Stage
from hostd.scheduler.request import AllocationRequest, Shape
from hostd.scheduler.resources import Resources
from hostd.scheduler.rules import Caps

LAST_PART: Final = 0.1
LAST_US_MAX: Final = 3_600 * 1_000_000
"""In this part of its lifetime, and no longer, an instance takes no new work."""
LIKE_SHARE: Final = 0.85
"""A card with this share of another's memory is of its class, as an A10G and an RTX 4090 are."""


class Late(NamedTuple):
    """A request that is expected to wait longer than a boot."""

    request: AllocationRequest
    copies: Mapping[str, int]
    """How many of them, by each pool's measure."""
    room_mib: int = 0
    """The disk space that its volumes need."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CloudDemand:
    """What a pass needs to decide on instances."""

    cloud: Cloud
    late: Sequence[Late] = ()
    """In the order of the queue."""
    recent: Sequence[AllocationRequest] = ()
    """One of each shape that was asked for lately."""


class Launch(NamedTuple):
    """An instance shall be launched."""

    pool: str
    machine: Machine
    user: str
    """Whose budget bears its boot; empty: only the pool's."""
    reason: str


class Drain(NamedTuple):
    """An instance shall take no more work, and end when it has none."""

    instance: InstanceState
    reason: str


@dataclass(slots=True)
class CloudPlan:
    """What a pass decided about instances."""

    launches: list[Launch] = field(default_factory=list)
    drains: list[Drain] = field(default_factory=list)


@dataclass(slots=True)
class _Room:
    """What is free on a host, or will be."""

    host: Host
    free: Resources
    room_mib: float = math.inf
    """The planned disk space of an instance that is still to come."""

    @classmethod
    def of(cls, machine: Machine) -> _Room:
        return cls(machine.host, machine.host.capacity, machine.room_mib)

    def places(self, request: AllocationRequest, shape: Shape, most: int) -> int:
        constraints, free, count = request.constraints, self.free, 0
        if feasible.matches(constraints, self.host) and feasible.is_open(constraints, self.host):
            while count < most and feasible.fits(shape, free):
                count, free = count + 1, free.minus(feasible.share(shape, free))
        return count


class Burst:
    """The pools, while one pass launches and drains."""

    def __init__(
        self,
        demand: CloudDemand,
        ledger: Ledger,
        free: Mapping[HostId, Resources],
        reclaimable: Callable[[], Sequence[Reclaimable]],
        now_us: int,
    ) -> None:
        """``free`` is what the pass has left of each host."""
        self._plan = CloudPlan()
        self._demand = demand
        self._cloud = cloud = demand.cloud
        self._ledger = ledger
        self._free = free
        self._reclaimable = reclaimable
        self._now_us = now_us
        self._counts = Counter(each.pool for each in cloud.instances)
        self._staying = {e.id: e for e in cloud.instances if e.stage in ("booting", "ready")}
        self._reserved: dict[tuple[str, str], float] = {}
        """Dollars by pool and user."""
        self._coming: list[_Room] = []

    def decide(self, started: Counter[str], caps: Caps, durations: Durations) -> CloudPlan:
        """Once; ``started`` has the copies of each request that the pass has placed."""
        for state in self._cloud.pools.values():
            self._drain_unwanted(state)
        for each in self._staying.values():
            if each.stage == "booting" or each.is_expected:
                self._coming.append(_Room.of(each.machine))
        unserved = set()
        for late in self._demand.late:
            request = late.request
            line, waiting = (request.owner, request.shape), request.copies - started[request.id]
            copies = {name: min(count, waiting) for name, count in late.copies.items()}
            if line not in unserved and not self._serve(
                late._replace(copies=copies), caps, durations
            ):
                unserved.add(line)
        for state in sorted(self._cloud.pools.values(), key=_cheapest):
            self._keep_ready(state)
        for state in self._cloud.pools.values():
            self._drain_idle(state)
        return self._plan

    # --- launches --------------------------------------------------------------------------------

    def _serve(self, late: Late, caps: Caps, durations: Durations) -> bool:
        """Find room for the copies that are late; whether all have it."""
        request, served = late.request, 0
        stay_us = max(durations.estimate_us(request.likeness, request.stay_us), 1e6)
        while pools := [self._cloud.pools[key] for key, n in late.copies.items() if n > served]:
            wishes, rule = caps.allowed(request)
            if rule:
                return False
            shape = request.shape._replace(gpu=wishes)
            coming = (each for each in self._coming if each.room_mib >= late.room_mib)
            room = next((each for each in coming if each.places(request, shape, 1)), None)
            reason = f"launched for {request.title}"
            room = room or self._launch_for(late, shape, pools, request.owner, reason)
            if room is None:
                self._free_a_place(request, pools)
                return False
            room.free = room.free.minus(feasible.share(shape, room.free))
            caps.add(request.owner, wishes, 1)
            # Short jobs follow each other in one place before another instance could have booted.
            in_turn = pools[0].boot_s * 1e6 // stay_us if request.kind == "job" else 1
            served += max(int(in_turn), 1)
        return True

    def _launch_for(
        self,
        late: Late,
        shape: Shape,
        pools: Collection[PoolState],
        user: str,
        reason: str,
    ) -> _Room | None:
        """The cheapest machine for the first wish that one fulfils."""
        for one in [shape._replace(gpu=(wish,)) for wish in shape.gpu] or [shape]:
            options = [
                (state, machine)
                for state in pools
                if self._counts[state.pool.name] < state.pool.max
                for machine in self._launchable(state, user, late.room_mib)
                if _Room.of(machine).places(late.request, one, 1)
            ]
            if one.gpu and one.gpu[0].startswith("ANY:") and not gpu_memory_of(one.gpu):
                least_mib = self._usual_gpu_gib * 1_024 * LIKE_SHARE
                options = [o for o in options if o[1].offer.gpu_memory_mib >= least_mib] or options
            if options:
                return self._launch(*min(options, key=lambda o: o[1].offer.price), user, reason)
        return None

    @cached_property
    def _usual_gpu_gib(self) -> float:
        """The median memory of the lab's cards, on which work that names no GPU was written."""
        lab = (each.host for each in self._ledger.accounts.values() if not each.host.site)
        # A GPU that uses its host's memory says nothing about the size of the work.
        cards = (gpu for host in lab for gpu in host.capacity.gpus if not gpu.is_unified)
        sizes = [size for size in map(memory_gib_of, cards) if size]
        return statistics.median_low(sizes) if sizes else 0

    def _launchable(self, state: PoolState, user: str, room_mib: int = 0) -> list[Machine]:
        reserved, name = self._reserved, state.pool.name
        dollars = min(state.left_to(e) - reserved.get((name, e), 0) for e in ("", user))
        return state.launchable(dollars, room_mib)

    def _launch(self, state: PoolState, machine: Machine, user: str, reason: str) -> _Room:
        name = state.pool.name
        self._plan.launches.append(Launch(name, machine, user, reason))
        self._counts[name] += 1
        for key in {(name, ""), (name, user)}:
            self._reserved[key] = self._reserved.get(key, 0) + first_cost(machine.offer)
        self._coming.append(room := _Room.of(machine))
        return room

    def _keep_ready(self, state: PoolState) -> None:
        """Launch for ``min`` and ``spare``."""
        pool = state.pool
        while self._kept(state) < pool.min and self._counts[pool.name] < pool.max:
            if not (machines := self._launchable(state, "")):
                break
            self._launch(state, machines[0], "", f"launched for the pool's minimum of {pool.min}")
        for request in self._demand.recent if pool.spare else ():
            reason = f"launched as spare room for work like {request.title}"
            while self._places(request, pool.spare) < pool.spare:
                if self._launch_for(Late(request, {}), request.shape, [state], "", reason) is None:
                    break

    def _kept(self, state: PoolState) -> int:
        """Its instances that take work, or will."""
        name = state.pool.name
        launched = sum(each.pool == name for each in self._plan.launches)
        return launched + sum(each.pool == name for each in self._staying.values())

    def _places(self, request: AllocationRequest, most: int, without: str = "") -> int:
        """How many more such containers have room, now or soon; counted up to ``most``."""
        count, shape = 0, request.shape
        for room in (*self._rooms.values(), *self._coming):
            if room.host.id != without:
                count += room.places(request, shape, most - count)
        return count

    @cached_property
    def _rooms(self) -> dict[HostId, _Room]:
        """Of the hosts; idle containers make way at once."""
        accounts, allocations = self._ledger.accounts, self._ledger.allocations
        rooms = {key: _Room(each.host, self._free[key]) for key, each in accounts.items()}
        for each in self._reclaimable():
            if each.stage <= Stage.IDLE and not each.is_permanent and each.id in allocations:
                room = rooms[allocations[each.id].host_id]
                room.free = room.free.plus(accounts[room.host.id].shares[each.id])
        return rooms

    # --- drains ----------------------------------------------------------------------------------

    def _drain(self, instance: InstanceState, reason: str) -> None:
        del self._staying[instance.id]
        self._rooms.pop(instance.host_id, None)
        self._plan.drains.append(Drain(instance, reason))

    def _own(self, state: PoolState) -> list[InstanceState]:
        """Those that stay so far; first the ones that are missed least."""
        own = (each for each in self._staying.values() if each.pool == state.pool.name)
        return sorted(own, key=lambda e: (self._load(e), -e.machine.offer.price, e.created_at_us))

    def _load(self, instance: InstanceState) -> int:
        """Its containers, with those that this pass starts."""
        account = self._ledger.accounts.get(instance.host_id)
        if account is None:
            return 0
        return len(account.allocations) + (self._free[instance.host_id] != account.free)

    def _idle(self, state: PoolState) -> Iterable[InstanceState]:
        return (each for each in self._own(state) if each.idle_since_us and not self._load(each))

    def _drain_unwanted(self, state: PoolState) -> None:
        pool = state.pool
        for each in self._own(state):
            last_us = min((each.ends_at_us - each.created_at_us) * LAST_PART, LAST_US_MAX)
            if state.is_emptied:
                self._drain(each, f"its pool is {state.halt}")
            elif each.stage == "ready" and self._now_us >= each.ends_at_us - last_us:
                self._drain(each, "its lifetime is nearly over")
            elif self._kept(state) > pool.max:
                self._drain(each, f"its pool's maximum is {pool.max}")

    def _free_a_place(self, request: AllocationRequest, pools: Collection[PoolState]) -> None:
        """Else ``min`` or ``spare`` could keep a pool at its ``max`` with machines of no use."""
        for state in pools:
            machines = self._launchable(state, request.owner)
            if self._kept(state) < self._counts[state.pool.name] or not any(
                _Room.of(each).places(request, request.shape, 1) for each in machines
            ):
                continue
            for each in self._idle(state):
                is_passed = each.host_id in request.constraints.passed_over
                if is_passed or not each.machine.suits(request):
                    self._drain(each, f"it is idle, and {request.title} needs another machine")
                    return

    def _drain_idle(self, state: PoolState) -> None:
        pool = state.pool
        for each in self._idle(state):
            if self._now_us - each.idle_since_us < pool.idle_s * 1e6:
                continue
            room = self._rooms.get(each.host_id)
            if room is not None and not room.host.closed and self._is_needed(state, room):
                continue
            if not each.is_expected:
                self._drain(each, f"it was idle for {pool.idle_s:g} s")

    def _is_needed(self, state: PoolState, room: _Room) -> bool:
        """For ``min`` or ``spare``."""
        spare = state.pool.spare
        return self._kept(state) <= state.pool.min or any(
            room.places(each, each.shape, 1) and self._places(each, spare, room.host.id) < spare
            for each in (self._demand.recent if spare else ())
        )


def _cheapest(state: PoolState) -> float:
    return state.machines[0].offer.price if state.machines else 0.0
