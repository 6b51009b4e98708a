"""One pass over the queue: what starts, who makes way, and why the rest waits. Pure.

Requests are taken in the order of the queue. Each starts if it fits; else containers make way, and
the room is kept for it; else it waits. The first that waits for each kind of GPU gets a
reservation, which later requests may use only if they are expected to end before it is due.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from hostd.ids import HostId
from hostd.scheduler import feasible, rank
from hostd.scheduler.durations import Durations
from hostd.scheduler.fair_share import Standings, Usage
from hostd.scheduler.ledger import Account, Ledger
from hostd.scheduler.queue import Entry, Queue, Turns
from hostd.scheduler.rank import Candidate
from hostd.scheduler.reasons import Cause, Reason, reason_without_room
from hostd.scheduler.reclaim import Reclaimable, Stage, Victims
from hostd.scheduler.request import AllocationRequest, Constraints, Shape, Tier
from hostd.scheduler.reservation import Reservation, reserve
from hostd.scheduler.resources import Resources

RECLAIMS_MAX = 32
"""Requests for which one pass makes room. Each end of a container brings the next pass."""
BACKFILLS_MAX = 500
"""Requests that one pass looks at, behind older ones that a reservation keeps out."""

_Bound = tuple[Reservation, ...]
"""The reservations that a request must leave alone."""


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
    """A container shall end."""

    allocation_id: str
    request: AllocationRequest
    """That needs its room."""
    is_preemption: bool
    """It ends at once, and its work starts again later. Otherwise it ends after its inputs."""


@dataclass(slots=True)
class Plan:
    """What a pass decided."""

    starts: list[Start] = field(default_factory=list)
    reclaims: list[Reclaim] = field(default_factory=list)
    reservations: dict[frozenset[str], Reservation] = field(default_factory=dict)
    """By the kinds of GPU that each waits for."""
    reasons: dict[str | Shape, Reason] = field(default_factory=dict)
    """By the id of a request, else by its shape."""

    def reason(self, request: AllocationRequest) -> Reason | None:
        """Why a request waits; None: the pass did not know of it."""
        return self.reasons.get(request.id) or self.reasons.get(request.shape)


@dataclass(slots=True)
class History:
    """What is known of the past."""

    usage: Usage = field(default_factory=Usage)
    durations: Durations = field(default_factory=Durations)


def plan(
    queue: Queue,
    ledger: Ledger,
    history: History,
    reclaimable: Callable[[], Sequence[Reclaimable]],
    *,
    now_us: int,
) -> Plan:
    """Decide what starts, what is reclaimed and why the rest waits. Nothing is changed.

    Args:
        reclaimable: lists the containers that may make way; called only if something does not fit.
        now_us: the wall clock.
    """
    standings = Standings(history.usage, ledger.held, queue.owners)
    this = _Pass(ledger, standings, history.durations, reclaimable, now_us)
    turns = Turns(queue.lines.values(), standings, now_us=now_us)
    for entry in turns:
        if this.serve(entry):
            turns.go_on()
            if (remainder := entry.request.after_start()) is not None:
                turns.add(Entry.of(remainder, entry.number))
        elif this.may_backfill(entry.shape):
            turns.go_on()
    return this.plan


class _Pass:
    """What is left of the hosts while requests are served."""

    def __init__(
        self,
        ledger: Ledger,
        standings: Standings,
        durations: Durations,
        reclaimable: Callable[[], Sequence[Reclaimable]],
        now_us: int,
    ) -> None:
        self.plan = Plan()
        self._ledger = ledger
        self._standings = standings
        self._durations = durations
        self._list_reclaimable = reclaimable
        self._now_us = now_us
        self._free = {host_id: account.free for host_id, account in ledger.accounts.items()}
        self._free_soon = dict(self._free)
        """When the containers that make way have ended, and their heirs have started."""
        self._open: dict[Constraints, list[Account]] = {}
        self._no_room: set[tuple[Shape, int]] = set()
        self._no_victims: set[tuple[Shape, int, str | None]] = set()
        """What has failed, with the number of reservations that bound it. Room only shrinks."""
        self._waiting_for_room = 0
        self._backfills = 0

    @cached_property
    def _reclaimable(self) -> Sequence[Reclaimable]:
        return self._list_reclaimable()

    @cached_property
    def _victims(self) -> Victims:
        return Victims(self._reclaimable, self._ledger, self._standings)

    def serve(self, entry: Entry) -> bool:
        """Decide on one copy of a request; whether it has its room, at once or soon."""
        request, shape, bound = entry.request, entry.shape, self._bound(entry)
        attempt = shape, sum(1 << each.number for each in bound)
        if attempt not in self._no_room:
            if self._start(request, shape, bound):
                return True
            self._no_room.add(attempt)
        # Whose containers make way depends on who asks.
        whose = *attempt, request.owner if self._victims.may_suffice(shape) else None
        if whose not in self._no_victims and self._waiting_for_room < RECLAIMS_MAX:
            if reason := self._reclaim(request, shape, bound):
                self._waiting_for_room += 1
                self.plan.reasons.setdefault(
                    shape if reason.cause is Cause.STARTS else request.id, reason
                )
                return reason.cause is not Cause.STARTS
            self._no_victims.add(whose)
        self._wait(request, shape, bound)
        return False

    def may_backfill(self, shape: Shape) -> bool:
        """Whether a shorter request of a shape that waits could start."""
        reason = self.plan.reasons.get(shape)
        if reason is None or reason.cause is not Cause.RESERVED or (shape, 0) in self._no_room:
            return False
        self._backfills += 1
        return self._backfills <= BACKFILLS_MAX

    def _wait(self, request: AllocationRequest, shape: Shape, bound: _Bound) -> None:
        """Give a request its reason, and a reservation if it is the first that needs one."""
        if shape in self.plan.reasons:
            return
        candidates = self._candidates(request, self._free, bound)
        unreserved = self._candidates(request, self._free, ())
        reason = reason_without_room(request, candidates, unreserved, self._ledger, bound)
        self.plan.reasons[shape] = reason
        reservations = self.plan.reservations
        kinds = frozenset(wish.partition(":")[0] for wish in shape.gpu)
        if kinds in reservations or request.tier is Tier.FURTHER:
            return
        made = reserve(
            request,
            candidates,
            self._reclaimable,
            self._durations,
            number=len(reservations),
            now_us=self._now_us,
        )
        if made is not None:
            reservations[kinds] = made
            if reason.cause is Cause.ROOM:
                there = [each for each in unreserved if each[0].host.id in made.shares]
                own = reason_without_room(request, there, there, self._ledger, ())
                self.plan.reasons[request.id] = own._replace(reservation=made)

    def _bound(self, entry: Entry) -> _Bound:
        request, reservations = entry.request, self.plan.reservations.values()
        if not reservations:
            return ()
        ends_at_us = self._now_us + self._durations.estimate_us(entry.likeness, request.stay_us)
        return tuple(each for each in reservations if each.binds(request, ends_at_us))

    def _candidates(
        self, request: AllocationRequest, free: dict[HostId, Resources], bound: _Bound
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
        for reservation in bound:
            free = free | {key: free[key].minus(part) for key, part in reservation.shares.items()}
        return [(each, free[each.host.id]) for each in accounts]

    def _start(self, request: AllocationRequest, shape: Shape, bound: _Bound) -> bool:
        """Place all containers of the request, or none."""
        free, shares = self._free, []
        for _ in range(request.count):
            chosen = rank.best(shape, request.image, self._candidates(request, free, bound))
            if chosen is None:
                return False
            host_id, share = chosen[0].host.id, feasible.share(shape, chosen[1])
            free = free | {host_id: free[host_id].minus(share)}
            shares.append((host_id, share))
        self._free = free
        for host_id, share in shares:
            self._free_soon[host_id] = self._free_soon[host_id].minus(share)
        self._standings.add(request.owner, self._ledger.cost(shape) * request.count)
        placements = (Placement(key, tuple(gpu.id for gpu in part.gpus)) for key, part in shares)
        self.plan.starts.append(Start(request, tuple(placements)))
        return True

    def _reclaim(self, request: AllocationRequest, shape: Shape, bound: _Bound) -> Reason | None:
        """Keep room for the request that is free soon, if there is any for the whole of it."""
        soon, may_suffice = self._free_soon, self._victims.may_suffice(shape)
        victims: list[Reclaimable] = []
        hosts: list[Account] = []
        for _ in range(request.count):
            options = [
                (_price(found[0]), account.host.id, found)
                for account, free in self._candidates(request, soon, bound)
                if (may_suffice or feasible.fits(shape, free))
                and (found := self._victims.needed(request, shape, account, free, victims))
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
        self._standings.add(request.owner, self._ledger.cost(shape) * request.count)
        self.plan.reclaims += [
            Reclaim(each.id, request, each.stage is Stage.PREEMPTIBLE)
            for each in victims
            if each.is_new
        ]
        return Reason(Cause.STARTS if is_paced else Cause.RECLAIM, host=hosts[0].host)


def _price(victims: Sequence[Reclaimable]) -> tuple[Stage, int, int]:
    """By which hosts are compared: what it takes, how many must be told, and who first."""
    new = [each for each in victims if each.is_new]
    worst = max((each.stage for each in victims), default=Stage.STOPPING)
    return worst, len(new), new[0].order if new else 0
