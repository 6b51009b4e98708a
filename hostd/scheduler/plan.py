"""One pass over the queue: what starts, who makes way, and why the rest waits. Pure.

Requests are taken in the order of the queue. Each that its caps and class allow starts if it fits;
else containers make way, and the room is kept for it; else it waits. The first that waits for each
kind of GPU gets a reservation, which others may use only if they are expected to end in time.
A request that fits may still wait for its volumes (``locality.py``).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, cached_property
from itertools import islice

from hostd.ids import HostId
from hostd.scheduler import feasible, locality, rank
from hostd.scheduler.burst import Burst, CloudDemand, CloudPlan
from hostd.scheduler.durations import Durations
from hostd.scheduler.fair_share import Standings, Usage
from hostd.scheduler.ledger import Account, Lease, Ledger, Placement
from hostd.scheduler.locality import Wait
from hostd.scheduler.model_callers import Callers
from hostd.scheduler.preemption import Borrowed, Taker, jobs_that_give_way
from hostd.scheduler.queue import GANG_SENIOR_US, SENIOR_US, Entry, Queue, Turns
from hostd.scheduler.rank import Candidate
from hostd.scheduler.reasons import Cause, Reason, reason_without_room, unit_of
from hostd.scheduler.reclaim import Reclaimable, Stage, Victims
from hostd.scheduler.request import AllocationRequest, Constraints, Demand, Shape, Tier
from hostd.scheduler.reservation import Ends, Reservation, reserve
from hostd.scheduler.resources import NOTHING, SANDBOXES, Resources
from hostd.scheduler.rules import Caps, Rules
from hostd.scheduler.sandbox_places import SandboxPlaces
from hostd.scheduler.shares import Shares

__all__ = ["History", "Placement", "Plan", "Reclaim", "Start", "plan"]

RECLAIMS_MAX = 32
"""Requests for which one pass makes room. Each end of a container brings the next pass."""
BACKFILLS_MAX = 500
"""Requests that one pass looks at, behind older ones that a reservation keeps out."""
HOSTS_COMPARED_MAX = 8
"""On which a container would fit after preemptions; those with the cheapest victims are tried."""

_Price = tuple[Stage, int, float, int, int]
_Shares = list[tuple[HostId, Resources]]
"""What each container of a request takes, and where."""
_Way = tuple[Taker | None, Collection[str]]
"""One way to make room: the right to preempt, and the containers that are too slow to wait for."""
_Bound = tuple[Reservation, ...]
"""The reservations that a request must leave alone."""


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
    """It ends at once, but for streams, and its work starts again. Otherwise its inputs finish."""


@dataclass(slots=True)
class Plan:
    """What a pass decided."""

    starts: list[Start] = field(default_factory=list)
    reclaims: list[Reclaim] = field(default_factory=list)
    reservations: dict[frozenset[str], Reservation] = field(default_factory=dict)
    """By the kinds of GPU that each waits for."""
    reasons: dict[str | tuple[str, Shape] | Shape, Reason] = field(default_factory=dict)
    """By the id of a request, else by its owner and shape, else by its shape."""
    awaiting_data: dict[str, list[HostId]] = field(default_factory=dict)
    """The requests that wait only for their volumes, with the hosts on which they have room."""
    models: dict[str, str] = field(default_factory=dict)
    """The requests of models that have callers and no room. If the callers hold that room and none
    of them makes way, a sentence says so."""
    cloud: CloudPlan = field(default_factory=CloudPlan)
    has_kept_out: bool = False
    """A reservation may be all that keeps some request from starting."""

    def reason(self, request: AllocationRequest) -> Reason | None:
        """Why a request waits; None: the pass did not know of it."""
        get, shape = self.reasons.get, request.shape
        return get(request.id) or get((request.owner, shape)) or get(shape)

    def heirs(self) -> dict[str, int]:
        """For how many copies of each request jobs are preempted."""
        copies = {
            (each.request.id, each.request.copies) for each in self.reclaims if each.is_preemption
        }
        return Counter(request_id for request_id, _ in copies)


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
    rules: Rules = Rules(),  # noqa: B008 - frozen
    cloud: CloudDemand | None = None,
) -> Plan:
    """Decide what starts, what is reclaimed and why the rest waits. Nothing is changed.

    Args:
        reclaimable: lists the functions' containers that may make way; called only if needed.
        now_us: the wall clock.
        cloud: with it, the plan also says which instances are launched and drained.
    """
    this = _Pass(queue, ledger, history, reclaimable, rules, now_us)
    turns = Turns(queue, this.standings, ledger.cost, history.durations, now_us=now_us)
    for entry in turns:
        if this.jumps_queue_beyond_share(entry):
            turns.demote(entry)
        elif this.serve(entry):
            turns.go_on()
            if (remainder := entry.request.after_start()) is not None:
                turns.add(Entry.of(remainder, entry.number))
        elif this.is_passed_for_data(entry):
            turns.go_on()
        elif this.may_backfill(entry):
            turns.go_on(this.shorter_than(entry))
    this.explain_data(queue)
    if cloud is not None:
        this.plan.cloud = this.burst(cloud)
    return this.plan


class _Pass:
    """What is left of the hosts while requests are served."""

    def __init__(
        self,
        queue: Queue,
        ledger: Ledger,
        history: History,
        reclaimable: Callable[[], Sequence[Reclaimable]],
        rules: Rules,
        now_us: int,
    ) -> None:
        self.plan = Plan()
        self.standings = Standings(history.usage, ledger.held, ledger.scavengers, rules, ledger.lab)
        self._ledger = ledger
        self._rules = rules
        self._caps = Caps(rules, ledger.gpus_held, ledger.size)
        self._shares = Shares(ledger, queue, rules)
        self._sandbox_places = SandboxPlaces(ledger)
        self._list_reclaimable = cache(reclaimable)
        self._borrowed = Borrowed(ledger, self._shares, rules, now_us, self._list_reclaimable)
        self._durations = history.durations
        self._now_us = now_us
        self._free = {host_id: account.free for host_id, account in ledger.accounts.items()}
        self._free_soon = dict(self._free)
        """When the containers that make way have ended, and their heirs have started."""
        self._open: dict[Constraints, list[Account]] = {}
        self._no_room: set[tuple[Shape, int]] = set()
        self._no_victims: set[tuple[Shape, int, str | None]] = set()
        """What has failed, with the number of reservations that bound it. Room only shrinks."""
        self._passed_for_data: set[int] = set()
        """The numbers of the entries that leave their room to others while their volumes travel."""
        self._waiting_for_room = 0
        self._backfills = 0
        self._ended: set[str] = set()
        self._served: set[tuple[str, Demand]] = set()

    @cached_property
    def _reclaimable(self) -> Sequence[Reclaimable]:
        jobs = jobs_that_give_way(self._ledger, self._rules, now_us=self._now_us)
        functions = (
            each
            for each in self._list_reclaimable()
            if each.stage is not Stage.BORROWED and each.id not in self._ledger.stopping
        )
        return [*jobs, *functions]

    @cached_property
    def _slow(self) -> set[str]:
        """The containers of functions for whose inputs a request waits only as a last resort."""
        if not self._rules.preempts_functions:
            return set()
        return {
            each.id
            for each in self._list_reclaimable()
            if each.inputs is not None and each.inputs.is_slow(self._rules, self._now_us)
        }

    @cached_property
    def _ends(self) -> Ends:
        return Ends(self._reclaimable, self._durations, self._now_us)

    @cached_property
    def _victims(self) -> Victims:
        return Victims(self._reclaimable, self._ledger, self.standings, self._served)

    @cached_property
    def _permanent(self) -> set[str]:
        return {each.id for each in self._list_reclaimable() if each.is_permanent}

    def _callers(self, request: AllocationRequest) -> Callers:
        return Callers(request, self._borrowed, self._rules, self._ended)

    def jumps_queue_beyond_share(self, entry: Entry) -> bool:
        """Whether this is a nested sandbox that must wait for its owner's turn after all.

        An evaluation in a job asks for sandboxes for hours, and would pass everybody for so long.
        An owner's only sandbox stays nested, so that the code which waits for it can always go on.
        So does one that needs no more than what its parent holds anyway.
        """
        request, shares = entry.request, self._shares
        if request.kind != "sandbox" or entry.tier is not Tier.NESTED:
            return False
        if not shares.held(request.owner, SANDBOXES) or self._sandbox_places.fits_parent(request):
            return False
        return bool(shares.excess(request.owner, self._ledger.asked(entry.shape)))

    def serve(self, entry: Entry) -> bool:
        """Decide on one copy of a request; whether it has its room, at once or soon."""
        if entry.request.leaves_places and (kept := self._hosts_kept_for_others(entry.request)):
            return self._serve_elsewhere(entry, kept)
        return self._serve(entry)

    def _hosts_kept_for_others(self, request: AllocationRequest) -> list[Account]:
        """The hosts whose last places a sandbox must leave to its owner's colleagues."""
        return [
            account
            for account, free in self._candidates(request, self._free, ())
            if self._sandbox_places.are_kept_for_others(
                request.owner, account.host.id, free.sandboxes
            )
        ]

    def _serve_elsewhere(self, entry: Entry, kept: Sequence[Account]) -> bool:
        """Serve a sandbox as if it avoided some hosts. If it waits, they are part of the reason."""
        request, reasons = entry.request, self.plan.reasons
        avoided = tuple(each.host.id for each in kept)
        elsewhere = replace(request, constraints=request.constraints._replace(exhausted=avoided))
        shape = entry.shape._replace(constraints=elsewhere.constraints)
        if self._serve(entry._replace(request=elsewhere, shape=shape)):
            return True
        reason = reasons.get((request.owner, shape)) or reasons[shape]
        if reason.cause is Cause.HOST:
            host = kept[0].host
            rule = (
                f"{request.owner or 'everybody'} has"
                f" {self._sandbox_places.held(request.owner, host.id)} sandboxes on {host.name},"
                f" whose last places are kept for other people"
                f" (limits.sandboxes_max = {host.capacity.sandboxes})"
            )
            reason = Reason(Cause.RULE, rule=rule)
        reasons[request.owner, entry.shape] = reason
        return False

    def _serve(self, entry: Entry) -> bool:
        request, shape = entry.request, entry.shape
        wishes, rule = self._caps.allowed(request)
        if rule := rule or self._beyond_class(request, shape):
            self.plan.reasons[request.owner, shape] = Reason(Cause.RULE, rule=rule)
            if request.callers:
                self.plan.models[request.id] = self._make_room_in_cap(request, rule)
            return False
        if wishes != shape.gpu:
            shape = shape._replace(gpu=wishes)
        bound = self._bound(entry)
        attempt = shape, sum(1 << each.number for each in bound)
        if attempt not in self._no_room:
            if (shares := self._place(request, shape, bound)) is not None:
                return self._start_unless_far(entry, shape, shares)
            self._no_room.add(attempt)
        if self._waiting_for_room < RECLAIMS_MAX and (
            reason := self._make_room(request, attempt, bound)
        ):
            self._waiting_for_room += 1
            self.plan.reasons.setdefault(
                entry.shape if reason.cause is Cause.STARTS else request.id, reason
            )
            return reason.cause is not Cause.STARTS
        self._wait(request, entry.shape, bound)
        if request.callers:
            candidates = self._candidates(request, self._free, ())
            stuck = self._callers(request).stuck(shape, candidates, self._permanent)
            self.plan.models[request.id] = stuck
        return False

    def burst(self, demand: CloudDemand) -> CloudPlan:
        """Decide on instances, after all requests have had their turns."""
        started = Counter(each.request.id for each in self.plan.starts)
        burst = Burst(demand, self._ledger, self._free, self._list_reclaimable, self._now_us)
        return burst.decide(started, self._caps, self._durations)

    def _beyond_class(self, request: AllocationRequest, shape: Shape) -> str:
        """Why work that would never give its room back may not start; empty: it may."""
        owner, shares = request.owner, self._shares
        if shape.work_class != "nonpreemptible" or not self.standings.present_rank(owner)[0]:
            return ""
        for kind in shares.excess(owner, self._ledger.asked(shape)):
            return (
                f"nonpreemptible work starts only within its owner's share, which is"
                f" {round(shares.of(owner, kind), 1):.10g} {unit_of(kind)};"
                f" {owner} holds {shares.held(owner, kind):.10g}"
            )
        return ""

    def _make_room(
        self, request: AllocationRequest, attempt: tuple[Shape, int], bound: _Bound
    ) -> Reason | None:
        """``_reclaim``, unless the same has failed in this pass."""
        shape, victims = attempt[0], self._victims
        if request.callers:
            return self._make_room_for_model(request, shape, bound)
        if (*attempt, request.owner) in self._no_victims:
            return None
        takers = self._borrowed.takers(request, shape, is_next=not bound)
        takers = [each for each in takers if victims.may_suffice(shape, each)]
        # Whose containers make way depends on who asks.
        whose = *attempt, request.owner if takers or victims.may_suffice(shape) else None
        if whose not in self._no_victims and (
            reason := self._reclaim(request, shape, bound, takers)
        ):
            return reason
        self._no_victims.add(whose)
        return None

    def _make_room_for_model(
        self, request: AllocationRequest, shape: Shape, bound: _Bound
    ) -> Reason | None:
        """``_reclaim`` for a model that running work waits for; that work makes way late.

        Two models that one sweep calls would swap at every request, so that is the last resort.
        """
        takers = self._borrowed.takers(request, shape, is_next=not bound)
        candidates = self._candidates(request, self._free, ())
        callers = self._callers(request)
        models = {each.id for each in self._list_reclaimable() if each.is_in_use}
        if callers.wait_for_others(shape, candidates, self._permanent | models):
            return self._reclaim(request, shape, bound, takers)
        takers.append(callers.taker(shape))
        if reason := self._reclaim(request, shape, bound, takers):
            return reason
        self._victims.swaps_models = True
        reason = self._reclaim(request, shape, bound, takers)
        self._victims.swaps_models = False
        return reason

    def _make_room_in_cap(self, request: AllocationRequest, rule: str) -> str:
        """Preempt a caller whose GPUs keep its model beyond a cap, or else say what is stuck."""
        callers = self._callers(request)
        if callers.is_cap_lifting(self._caps):
            return ""
        if (victim := callers.victim_for_cap(self._caps)) is None:
            return callers.stuck_at_cap(self._caps, rule)
        self._victims.use([victim])
        self._end(victim, request)
        return ""

    def may_backfill(self, entry: Entry) -> bool:
        """Whether a shorter request of a line that waits could start."""
        shape, reasons = entry.shape, self.plan.reasons
        reason = reasons.get((entry.request.owner, shape)) or reasons.get(shape)
        if reason is None or reason.cause is not Cause.RESERVED or (shape, 0) in self._no_room:
            return False
        return self._backfills < BACKFILLS_MAX

    def shorter_than(self, entry: Entry) -> Callable[[Entry], bool]:
        """Finds the next of a line that is worth a try; any, once the pass has looked enough."""
        estimate_us = self._durations.estimate_us
        failed_us = estimate_us(entry.likeness, entry.request.stay_us)

        def is_shorter(other: Entry) -> bool:
            self._backfills += 1
            is_last = self._backfills >= BACKFILLS_MAX
            return is_last or estimate_us(other.likeness, other.request.stay_us) < failed_us

        return is_shorter

    def _wait(self, request: AllocationRequest, shape: Shape, bound: _Bound) -> None:
        """Give a request its reason, and a reservation if it is the first that needs one."""
        if shape in self.plan.reasons:
            return
        unreserved = self._candidates(request, self._free, ())
        candidates = self._candidates(request, self._free, bound) if bound else unreserved
        reason = reason_without_room(request, candidates, unreserved, self._ledger, bound)
        self.plan.reasons[shape] = reason
        if reason.cause is Cause.RESERVED or (bound and request.count > 1):
            self.plan.has_kept_out = True
        reservations = self.plan.reservations
        kinds = frozenset(wish.partition(":")[0] for wish in shape.gpu)
        if kinds in reservations or request.tier is Tier.FURTHER or shape.work_class == "scavenger":
            return
        if taken := self._sandbox_places.nested:  # They will end too, but the ledger lacks them.
            candidates = [(e, free.plus(taken.get(e.host.id, NOTHING))) for e, free in candidates]
        made = reserve(
            request,
            candidates,
            self._ends,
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
        if not reservations or (request.work_class == "scavenger" and self._rules.preempts):
            return ()
        ends_at_us = self._now_us + self._durations.estimate_us(entry.likeness, request.stay_us)
        return tuple(
            each
            for each in reservations
            if each.binds(request, ends_at_us) and not self._passes_senior(request, each.request)
        )

    def _passes_senior(self, request: AllocationRequest, senior: AllocationRequest) -> bool:
        """Work within a base share need not wait the days in which a gang gathers its hosts."""
        if senior.count == 1 or request.count > 1 or senior.work_class == "urgent":
            return False
        if not GANG_SENIOR_US <= self._now_us - senior.submitted_at_us < SENIOR_US:
            return False
        wanted = self._ledger.asked(request.shape)
        is_newcomer = not self.standings.present_rank(request.owner)[0]
        return is_newcomer or not self._shares.excess(request.owner, wanted, is_base=True)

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
        for reservation in bound:
            free = free | {key: free[key].minus(part) for key, part in reservation.shares.items()}
        if request.tier is Tier.NESTED or (request.kind == "sandbox" and request.parent):
            return [(each, free[each.host.id].plus(each.lent_to(request))) for each in accounts]
        return [(each, free[each.host.id]) for each in accounts]

    def _place(self, request: AllocationRequest, shape: Shape, bound: _Bound) -> _Shares | None:
        """Find room for all containers of the request, without taking it."""
        free, ledger = self._free, self._ledger
        shares: _Shares = []
        distances = None
        if request.volumes:
            distances = locality.distances(request.volumes, ledger.accounts, ledger.volumes)
        if request.kind == "job" and request.image in ledger.new_images:
            source, size = ledger.new_images[request.image]
            distances = locality.with_new_image(distances or {}, ledger.accounts, source, size)
        for _ in range(request.count):
            candidates = self._candidates(request, free, bound)
            if request.constraints.is_spread:
                candidates = _without(candidates, {key for key, _ in shares})
            chosen = rank.best(shape, request.image, candidates, distances)
            if chosen is None:
                return None
            host_id, share = chosen[0].host.id, feasible.share(shape, chosen[1])
            free = free | {host_id: free[host_id].minus(share)}
            shares.append((host_id, share))
        return shares

    def _start_unless_far(self, entry: Entry, shape: Shape, shares: _Shares) -> bool:
        """Start a copy that has room, or let it wait for its volumes; whether it takes the room."""
        request = entry.request
        wait = self._wait_for_data(request, shares) if request.volumes else Wait.NONE
        if wait is not Wait.NONE:
            self.plan.awaiting_data.setdefault(request.id, []).extend(key for key, _ in shares)
        if wait is Wait.LEAVES_ROOM:
            self._passed_for_data.add(entry.number)
            return False
        for host_id, share in shares:
            self._free[host_id] = self._free[host_id].minus(share)
            self._free_soon[host_id] = self._free_soon[host_id].minus(share)
            if request.kind == "sandbox":
                self._sandbox_places.add(request, host_id, share)
        self._give(request, shape)
        if wait is Wait.KEEPS_ROOM:
            return True
        placements = (
            Placement(key, tuple(gpu.id for gpu in part.devices), self._lease(key, part))
            for key, part in shares
        )
        self.plan.starts.append(Start(request, tuple(placements)))
        return True

    def _wait_for_data(self, request: AllocationRequest, shares: _Shares) -> Wait:
        lab = {each.host.id for each in self._open[request.constraints] if not each.host.site}
        return locality.wait_of(
            request,
            lab.intersection(key for key, _ in shares),
            lab,
            self._ledger.volumes,
            now_us=self._now_us,
            wait_s=self._rules.data_wait_s,
        )

    def is_passed_for_data(self, entry: Entry) -> bool:
        """Whether it leaves its room to those behind it, also to those of its own line."""
        return entry.number in self._passed_for_data

    def explain_data(self, queue: Queue) -> None:
        """After all turns: the volumes are the reason, whatever an array's other tasks wait for."""
        for request_id, hosts in self.plan.awaiting_data.items():
            request = queue.get(request_id)
            assert request is not None, request_id
            until_us = request.submitted_at_us + round(self._rules.data_wait_s * 1e6)
            host = self._ledger.accounts[hosts[0]].host
            self.plan.reasons[request_id] = Reason(Cause.DATA, host, until_us=until_us)

    def _give(self, request: AllocationRequest, shape: Shape) -> None:
        """Count one copy of a request as its owner's."""
        owner, is_scavenger = request.owner, shape.work_class == "scavenger"
        cost = self._ledger.cost(shape) * request.count
        self.standings.add(owner, cost, is_scavenger=is_scavenger)
        self._caps.add(owner, shape.gpu, request.count)
        if request.kind == "job":
            self._served.add((owner, request.demand))
        if not is_scavenger:
            self._shares.add(owner, self._ledger.asked(shape), 1)

    def _lease(self, host_id: HostId, part: Resources) -> Lease | None:
        """Of a container that has just been given a part of a host, if that is reserved.

        A gang gives none: it reserves so much for so long that others would seldom finish.
        """
        for each in self.plan.reservations.values():
            kept = each.shares.get(host_id) if each.request.count == 1 else None
            if kept is not None and (not kept.devices or set(kept.devices) & set(part.devices)):
                return Lease(each.request.id, each.due_at_us)
        return None

    def _options(
        self,
        request: AllocationRequest,
        shape: Shape,
        candidates: list[Candidate],
        chosen: Sequence[Reclaimable],
        way: _Way,
    ) -> list[tuple[_Price, HostId, tuple[list[Reclaimable], Resources]]]:
        """The hosts on which room can be made for one more container, with price and victims."""
        taker, slow = way
        victims, hosts = self._victims, self._victims.may_suffice(shape, taker)
        if taker is None:
            tried = [
                each
                for each in candidates
                if each[0].host.id in hosts or feasible.fits(shape, each[1])
            ]
        else:
            tried = [each for each in candidates if each[0].host.id in hosts]
            tried.sort(key=lambda each: taker.offer.by_host[each[0].host.id][0].turn())
        options = (
            (_price(found[0]), each[0].host.id, found)
            for each in tried
            if (found := victims.needed(request, shape, each, chosen, taker, slow))
        )
        return list(islice(options, HOSTS_COMPARED_MAX if taker else None))

    def _reclaim(
        self, request: AllocationRequest, shape: Shape, bound: _Bound, takers: Sequence[Taker]
    ) -> Reason | None:
        """Keep room for the request that is free soon, if there is any for the whole of it."""
        soon = self._free_soon
        victims: list[Reclaimable] = []
        hosts: list[Account] = []
        ways: list[_Way] = [(taker, ()) for taker in (None, *takers)]
        if self._slow:
            ways = [(taker, self._slow) for taker in (None, *takers)] + ways
        for _ in range(request.count):
            candidates = self._candidates(request, soon, bound)
            if request.constraints.is_spread:
                candidates = _without(candidates, {each.host.id for each in hosts})
            tries = (self._options(request, shape, candidates, victims, way) for way in ways)
            options = next(filter(None, tries), None)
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
        self._give(request, shape)
        for each in victims:
            if each.is_new:
                self._end(each, request)
            elif self._borrowed.counts_as_job(ending := self._ledger.allocations[each.id]):
                self._borrowed.note_preempted(ending)
        return Reason(Cause.STARTS if is_paced else Cause.RECLAIM, host=hosts[0].host)

    def _end(self, victim: Reclaimable, request: AllocationRequest) -> None:
        """Order the end of a container, and with a job's of the rest of its gang."""
        allocations = self._ledger.allocations
        first = allocations[victim.id]
        if victim.stage < Stage.SCAVENGER:
            self.plan.reclaims.append(Reclaim(victim.id, request, is_preemption=False))
            self._shares.add(first.held.owner, self._ledger.amounts(first), -1)
            return
        if first.gang in self._ended:
            return
        self._ended.add(first.gang)
        others = allocations.values() if first.members > 1 else [first]
        for each in (one for one in others if one.gang == first.gang and not one.is_stopping):
            if victim.inputs is None or not victim.inputs.is_preempted:
                self.plan.reclaims.append(Reclaim(each.id, request, is_preemption=True))
            if not each.is_scavenger:
                self._borrowed.note_preempted(each)


def _without(candidates: list[Candidate], hosts: set[HostId]) -> list[Candidate]:
    return [each for each in candidates if each[0].host.id not in hosts]


def _price(victims: Sequence[Reclaimable]) -> _Price:
    """By which hosts are compared: what it takes, what is lost, how many are told, who first."""
    new = [each for each in victims if each.is_new]
    worst = max((each.stage for each in victims), default=Stage.STOPPING)
    dearest = max((each.order for each in new if each.stage is Stage.BORROWED), default=0)
    return worst, dearest, sum(each.loss for each in new), len(new), new[0].order if new else 0
