"""One pass over the queue: what starts, who makes way, and why the rest waits. Pure.

Requests are taken in the order of the queue. Each starts if it fits; else containers that lose
nothing make way, and the room is kept for it; else it waits, and so do all of its shape. The first
that waits gets the one reservation.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from hostd.ids import HostId
from hostd.scheduler import feasible, rank
from hostd.scheduler.ledger import Account, Ledger
from hostd.scheduler.queue import Entry, Queue
from hostd.scheduler.rank import Candidate
from hostd.scheduler.reasons import Cause, Reason, reason_without_room
from hostd.scheduler.reclaim import Reclaimable, Stage, Victims
from hostd.scheduler.request import AllocationRequest, Constraints, Shape, Tier
from hostd.scheduler.reservation import Reservation, reserve
from hostd.scheduler.resources import Resources

RECLAIMS_MAX = 32
"""Requests for which one pass makes room. Each end of a container brings the next pass."""


@dataclass(frozen=True, slots=True)
class Placement:
    """Where one container starts."""

    host_id: HostId
    gpus: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Start:
    """One copy of a request starts: all its containers."""

    request: AllocationRequest
    placements: tuple[Placement, ...]


@dataclass(frozen=True, slots=True)
class Reclaim:
    """A container shall end, after the inputs that it has."""

    allocation_id: str
    request: AllocationRequest
    """That needs its room."""


@dataclass(slots=True)
class Plan:
    """What a pass decided."""

    starts: list[Start] = field(default_factory=list)
    reclaims: list[Reclaim] = field(default_factory=list)
    reservation: Reservation | None = None
    reasons: dict[str | Shape, Reason] = field(default_factory=dict)
    """By the id of a request, else by its shape."""

    def reason(self, request: AllocationRequest) -> Reason | None:
        """Why a request waits; None: the pass did not know of it."""
        return self.reasons.get(request.id) or self.reasons.get(request.shape)


def plan(queue: Queue, ledger: Ledger, reclaimable: Callable[[], Sequence[Reclaimable]]) -> Plan:
    """Decide what starts, what is reclaimed and why the rest waits. Nothing is changed.

    Args:
        reclaimable: lists the containers that may make way; called only if something does not fit.
    """
    this = _Pass(ledger, reclaimable)
    heads: list[tuple[Entry, Iterator[Entry]]] = []
    for alike in queue.by_shape.values():
        rest = iter(alike)
        heads.append((next(rest), rest))
    heapq.heapify(heads)
    while heads:
        entry, rest = heapq.heappop(heads)
        if not this.serve(entry.request, entry.shape):
            continue
        if (following := next(rest, None)) is not None:
            heapq.heappush(heads, (following, rest))
        if (remainder := entry.request.after_start()) is not None:
            heapq.heappush(heads, (Entry.of(remainder, entry.number), iter(())))
    return this.plan


class _Pass:
    """What is left of the hosts while requests are served."""

    def __init__(self, ledger: Ledger, reclaimable: Callable[[], Sequence[Reclaimable]]) -> None:
        self.plan = Plan()
        self._ledger = ledger
        self._list_reclaimable = reclaimable
        self._free = {host_id: account.free for host_id, account in ledger.accounts.items()}
        self._free_soon = dict(self._free)
        """When the containers that make way have ended, and their heirs have started."""
        self._open: dict[Constraints, list[Account]] = {}
        self._waiting_for_room = 0

    @cached_property
    def _reclaimable(self) -> Sequence[Reclaimable]:
        return self._list_reclaimable()

    @cached_property
    def _victims(self) -> Victims:
        return Victims(self._reclaimable, self._ledger)

    def serve(self, request: AllocationRequest, shape: Shape) -> bool:
        """Decide on one copy of a request; whether younger ones of its shape have a chance."""
        if self._start(request, shape):
            return True
        if self._waiting_for_room < RECLAIMS_MAX and (reason := self._reclaim(request, shape)):
            self._waiting_for_room += 1
            if reason.cause is Cause.STARTS:
                self.plan.reasons.setdefault(shape, reason)
                return False
            self.plan.reasons.setdefault(request.id, reason)
            return True
        candidates = self._candidates(request, self._free)
        unreserved = self._candidates(request, self._free, is_bound=False)
        reservation = self.plan.reservation
        if reservation is None and request.tier is not Tier.FURTHER and candidates:
            self.plan.reservation = reserve(request, candidates, self._reclaimable)
        reason = reason_without_room(
            request, candidates, unreserved, self._ledger, self.plan.reservation
        )
        self.plan.reasons.setdefault(shape, reason)
        return False

    def _candidates(
        self, request: AllocationRequest, free: dict[HostId, Resources], *, is_bound: bool = True
    ) -> list[Candidate]:
        """The hosts that take the request, with what it may use of each."""
        constraints = request.constraints
        accounts = self._open.get(constraints)
        if accounts is None:
            accounts = self._open[constraints] = [
                each
                for each in self._ledger.accounts.values()
                if feasible.matches(constraints, each.host)
                and feasible.is_open(constraints, each.host)
            ]
        if request.tier is Tier.NESTED:
            return [(each, free[each.host.id].plus(each.lent_to(request))) for each in accounts]
        reservation = self.plan.reservation
        if is_bound and reservation is not None and reservation.binds(request):
            free = free | {key: free[key].minus(part) for key, part in reservation.shares.items()}
        return [(each, free[each.host.id]) for each in accounts]

    def _start(self, request: AllocationRequest, shape: Shape) -> bool:
        """Place all containers of the request, or none."""
        free, shares = self._free, []
        for _ in range(request.count):
            chosen = rank.best(shape, request.image, self._candidates(request, free))
            if chosen is None:
                return False
            host_id, share = chosen[0].host.id, feasible.share(shape, chosen[1])
            free = free | {host_id: free[host_id].minus(share)}
            shares.append((host_id, share))
        self._free = free
        for host_id, share in shares:
            self._free_soon[host_id] = self._free_soon[host_id].minus(share)
        placements = (Placement(key, tuple(gpu.id for gpu in part.gpus)) for key, part in shares)
        self.plan.starts.append(Start(request, tuple(placements)))
        return True

    def _reclaim(self, request: AllocationRequest, shape: Shape) -> Reason | None:
        """Keep room for the request that is free soon, if there is any for the whole of it."""
        soon = self._free_soon
        victims: list[Reclaimable] = []
        hosts: list[Account] = []
        for _ in range(request.count):
            options = [
                (_price(found[0]), account.host.id, found)
                for account, free in self._candidates(request, soon)
                if (found := self._victims.needed(request, shape, account, free, victims))
            ]
            if not options:
                return None
            _, host_id, (chosen, free) = min(options)
            account, left = self._ledger.accounts[host_id], soon[host_id]
            for each in chosen:
                left = left.plus(account.shares[each.id])
            soon = soon | {host_id: left.minus(feasible.share(shape, free)._replace(starts=0))}
            victims += chosen
            hosts.append(account)
        is_paced = not victims and shape.need.starts and self._free[hosts[0].host.id].starts <= 0
        self._free_soon = soon
        for each_host in hosts:
            key = each_host.host.id
            self._free[key] = self._free[key].within(soon[key])
        self._victims.use(victims)
        self.plan.reclaims += [Reclaim(each.id, request) for each in victims if each.is_new]
        return Reason(Cause.STARTS if is_paced else Cause.RECLAIM, host=hosts[0].host)


def _price(victims: Sequence[Reclaimable]) -> tuple[Stage, int, int]:
    """By which hosts are compared: how long it takes, how many must be told, and who first."""
    new = [each for each in victims if each.is_new]
    slowest = max((each.stage for each in victims), default=Stage.STOPPING)
    return slowest, len(new), new[0].order if new else 0
