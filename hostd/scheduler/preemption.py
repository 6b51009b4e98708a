"""Which running jobs are ended for a request, because their owners have borrowed. Pure.

A job is preempted only while its owner holds more than a share of what the request lacks. So it
cannot take its room back, and nothing swings. ``sparing.py`` protects jobs that would lose much.
With ``Rules.preempts_functions``, each container of a function counts as one job.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property

from hostd.scheduler import sparing
from hostd.scheduler.feasible import lacks_gpus
from hostd.scheduler.ledger import Allocation, Ledger
from hostd.scheduler.reclaim import Offer, Reclaimable, Stage, running_inputs
from hostd.scheduler.request import AllocationRequest, Shape, Tier
from hostd.scheduler.resources import Amounts, Kind, Resources, add_to, amount, amounts_of
from hostd.scheduler.rules import Rules
from hostd.scheduler.running_inputs import RunningInputs
from hostd.scheduler.shares import DIGITS, Shares

RESTART_US = 60_000_000
"""What a preempted job is taken to lose besides its unsaved work."""


def jobs_that_give_way(ledger: Ledger, rules: Rules, *, now_us: int) -> list[Reclaimable]:
    """The work whose room anybody may have: what is ending, scavengers, what uses no GPU."""
    found = [Reclaimable(Stage.STOPPING, 0, key) for key in sorted(ledger.stopping)]
    if rules.preempts and ledger.scavengers:
        found += [
            Reclaimable(Stage.SCAVENGER, 0, key, loss=_loss(each, ledger, rules, now_us))
            for key, each in ledger.allocations.items()
            if each.is_scavenger and each.may_be_preempted
        ]
    for key in sorted(ledger.unused.difference(each.id for each in found)):
        found.append(Reclaimable(Stage.UNUSED, ledger.allocations[key].started_at_us, key))
    return found


def _loss(
    job: Allocation, ledger: Ledger, rules: Rules, now_us: int, inputs: RunningInputs | None = None
) -> float:
    """The work that a preemption would waste."""
    saved_at_us = 0 if sparing.starts_over(job.request, rules) else job.saved_at_us
    unsaved_us = max(min(sparing.run_us(job, now_us, inputs), now_us - saved_at_us), 0)
    return (unsaved_us + RESTART_US) * ledger.costs[job.id] * job.members


class Borrowed:
    """The jobs of owners who are beyond their share, while one pass takes them."""

    def __init__(
        self,
        ledger: Ledger,
        shares: Shares,
        rules: Rules,
        now_us: int,
        list_functions: Callable[[], Sequence[Reclaimable]],
    ) -> None:
        self.ledger = ledger
        self.shares = shares
        self.now_us = now_us
        self._rules = rules
        self._list_functions = list_functions
        self._offers: dict[tuple[frozenset[str], bool, bool], Offer] = {}

    def takers(self, request: AllocationRequest, shape: Shape, *, is_next: bool) -> list[Taker]:
        """The rights of a request to end jobs, to be tried in turn; often it has none.

        Args:
            is_next: no reservation binds it, so what was backfilled before it must give way.
        """
        is_further = request.tier is Tier.FURTHER
        if not self._rules.preempts or request.work_class == "scavenger":
            return []
        if is_further and not self._has_lasting_backlog(request):
            return []
        shares, owner, wanted = self.shares, request.owner, self.ledger.asked(shape)
        if not (borrowed := {kind: n for kind, n in wanted.items() if shares.borrowers(kind)}):
            return []
        is_urgent = request.work_class == "urgent"
        firsts = [kind for kind in wanted if request.count == 1 and not shares.held(owner, kind)]
        barred = [] if is_urgent else [k for k in shares.excess(owner, borrowed) if k not in firsts]
        late = self._late.get(request.id, frozenset()) if is_next else frozenset()
        kinds = [kind for kind in borrowed if late or kind not in barred]
        borrowers = frozenset(each for kind in kinds for each in shares.borrowers(kind)) - {owner}
        if not borrowers:
            return []
        beyond = [] if is_urgent else shares.excess(owner, wanted)
        needs_gpus = all(kind <= self.ledger.all_gpus for kind in kinds)
        offer = self._offer(borrowers, needs_gpus=needs_gpus, only_functions=is_further)
        return [
            Taker(self, request, offer, wanted, beyond, firsts, late, is_last_resort=is_last)
            for is_last in ((False, True) if firsts else (False,))
        ]

    def _has_lasting_backlog(self, request: AllocationRequest) -> bool:
        """Return whether a function that has containers may preempt those of other functions.

        A burst of calls passes before a preemption would help it, so the inputs must have waited.
        """
        waited_us = self.now_us - request.submitted_at_us
        return self._rules.preempts_functions and waited_us >= self._rules.preempt_after_s * 1e6

    def counts_as_job(self, allocation: Allocation) -> bool:
        """Return whether this is a function's container whose end the shares have yet to count."""
        is_function = allocation.held.kind == "function"
        return is_function and self._rules.preempts_functions and not allocation.is_stopping

    def has_much_to_lose(self, job: Allocation) -> bool:
        """Return whether a job is spared while its owner is within the bound."""
        return sparing.has_much_to_lose(job, self._rules, self.now_us, self._inputs.get(job.id))

    def loss(self, job: Allocation) -> float:
        """Return the work that a preemption of a job would waste."""
        return _loss(job, self.ledger, self._rules, self.now_us, self._inputs.get(job.id))

    def exceeds_bound(self, owner: str, kind: Kind, ending: Sequence[Allocation]) -> bool:
        """Return whether an owner has more such jobs than are spared, without those that end."""
        held = amount(self._at_stake.get(owner, {}), kind)
        for job in filter(self.has_much_to_lose, ending):
            held -= amount(self.ledger.amounts(job), kind) * job.members
        return sparing.exceeds_bound(held, kind, self.shares)

    def note_preempted(self, job: Allocation) -> None:
        """Stop counting a container that this pass ends as its owner's."""
        amounts = self.ledger.amounts(job)
        self.shares.add(job.held.owner, amounts, -1)
        if self.has_much_to_lose(job):
            add_to(self._at_stake[job.held.owner], amounts, -1)

    @cached_property
    def _at_stake(self) -> dict[str, dict[Kind, float]]:
        return sparing.held_at_stake(self.ledger, self._rules, self.now_us, self._inputs)

    @cached_property
    def _inputs(self) -> dict[str, RunningInputs]:
        return running_inputs(self._list_functions()) if self._rules.preempts_functions else {}

    @cached_property
    def _stages(self) -> dict[str, Stage]:
        listed = self._list_functions() if self._rules.preempts_functions else ()
        return {each.id: each.stage for each in listed}

    @cached_property
    def _models_in_use(self) -> set[str]:
        listed = self._list_functions() if self._rules.preempts_functions else ()
        return {each.id for each in listed if each.is_in_use}

    @cached_property
    def _late(self) -> dict[str, frozenset[str]]:
        """For each request, the jobs that were let into its reservation and have overstayed."""
        found: dict[str, frozenset[str]] = {}
        for job in self.ledger.allocations.values():
            if (lease := job.lease) is not None and lease.until_us <= self.now_us:
                found[lease.request_id] = found.get(lease.request_id, frozenset()) | {job.id}
        return found

    def _offer(self, borrowers: frozenset[str], *, needs_gpus: bool, only_functions: bool) -> Offer:
        if (key := (borrowers, needs_gpus, only_functions)) not in self._offers:
            own: dict[str, list[Allocation]] = {}
            for each in self.ledger.allocations.values():
                is_useful = each.held.owner in borrowers and (each.held.gpus or not needs_gpus)
                if (
                    is_useful
                    and each.may_be_preempted
                    and self._rules.covers(each.request)
                    and not (each.is_scavenger or each.is_unused)
                    and self._stages.get(each.id) is not Stage.STOPPING
                    and each.id not in self._models_in_use
                ):
                    own.setdefault(each.held.owner, []).append(each)
            jobs = (each for running in own.values() for each in self._ranked(running))
            if only_functions:
                allocations = self.ledger.allocations
                jobs = (each for each in jobs if allocations[each.id].held.kind == "function")
            self._offers[key] = Offer(jobs, self.ledger)
        return self._offers[key]

    def _ranked(self, running: Sequence[Allocation]) -> list[Reclaimable]:
        """Those of one owner's jobs that have run long enough, the lowest priority first.

        The foremost goes last, and not while another is still protected: it would be the first
        whose protection ends.
        """
        begun_us = self.now_us - self._rules.preempt_after_s * 1e6
        foremost = min(running, key=self._precedence)
        jobs = [job for job in running if job.started_at_us <= begun_us]
        if len(jobs) < len(running):
            jobs = [job for job in jobs if job.gang != foremost.gang]
        levels = {value: n for n, value in enumerate(sorted({job.priority for job in jobs}))}
        found = []
        for job in jobs:
            order = levels[job.priority] + (job.members > 1) + 2 * (job.gang == foremost.gang)
            inputs, loss = self._inputs.get(job.id), self.loss(job)
            if inputs is not None and inputs.has_stream:
                # Its room comes late. But once it is preempted, no other may end in its place.
                order = -1 if inputs.is_preempted else order + 1
            found.append(Reclaimable(Stage.BORROWED, order, job.id, loss=loss, inputs=inputs))
        return found

    def _precedence(self, job: Allocation) -> tuple[bool, int, int, int]:
        """Sort an owner's foremost job first. An idle or draining container is never that."""
        is_dispensable = self._stages.get(job.id) in (Stage.IDLE, Stage.DRAINING)
        return is_dispensable, -job.priority, job.submitted_at_us, job.started_at_us


@dataclass(frozen=True, slots=True)
class Taker:
    """A request that may end borrowed jobs."""

    borrowed: Borrowed
    request: AllocationRequest
    offer: Offer
    wanted: Amounts
    beyond: Sequence[Kind]
    """In which it would be beyond its owner's share."""
    firsts: Sequence[Kind]
    """Of which its owner holds nothing."""
    late: frozenset[str]
    """Jobs that have overstayed in its reservation."""
    is_last_resort: bool

    def lacking(self, free: Resources) -> list[Kind]:
        """The kinds of which a host has too little for one container."""
        there, count = amounts_of(free), self.request.count
        # The free parts of shared GPUs do not add up.
        is_scattered = bool(free.parts) and lacks_gpus(self.request.shape, free)
        return [
            kind
            for kind, number in self.wanted.items()
            if amount(there, kind) < number / count
            or (is_scattered and kind <= self.borrowed.ledger.all_gpus)
        ]

    def may_end(
        self, each: Reclaimable, kinds: Sequence[Kind], chosen: Sequence[Reclaimable]
    ) -> bool:
        """Whether a job makes way for what is lacking, besides those that are chosen."""
        ledger, shares = self.borrowed.ledger, self.borrowed.shares
        job = ledger.allocations[each.id]
        if job.request is not None and job.request.id == self.request.id:
            return False  # Another caller has started this container of the same function.
        if job.id in self.request.callers or (job.is_lending and self.request.tier is Tier.NESTED):
            return False  # It may be waiting for this very request.
        may_be_spared = self.request.work_class != "urgent" and self.borrowed.has_much_to_lose(job)
        # That a job has outlived its estimate is no reason to waste a long run.
        is_late = each.id in self.late and not may_be_spared
        if not is_late and any(kind in self.beyond and kind not in self.firsts for kind in kinds):
            return False
        owner, lost = job.held.owner, dict[Kind, float]()
        ending: list[Allocation] = []
        others = (
            ledger.allocations[one.id]
            for one in chosen
            if one.stage is Stage.BORROWED
            or self.borrowed.counts_as_job(ledger.allocations[one.id])
        )
        for other in {one.gang: one for one in others if one.held.owner == owner}.values():
            if other.gang == job.gang:
                return True  # It ends anyway.
            add_to(lost, ledger.amounts(other), other.members)
            ending.append(other)
        if may_be_spared:
            kinds = [kind for kind in kinds if self.borrowed.exceeds_bound(owner, kind, ending)]
        for kind in kinds:
            share, before = shares.of(owner, kind), shares.held(owner, kind) - amount(lost, kind)
            left = round(before - amount(ledger.amounts(job), kind) * job.members, DIGITS)
            is_borrowed = round(before, DIGITS) > max(share, left)
            if is_borrowed and (is_late or self._is_enough(owner, left, kind)):
                return True
        return False

    def _is_enough(self, owner: str, left: float, kind: Kind) -> bool:
        """Whether a victim's owner keeps enough: the base share.

        Shares seldom come out in whole jobs. So, failing all else, one who holds nothing may leave
        the other less than the base share, or exceed the own share if the other keeps as much.
        """
        base = self.borrowed.shares.of(owner, kind, is_base=True)
        if kind in self.beyond:
            own_base = self.borrowed.shares.of(self.request.owner, kind, is_base=True)
            return self.is_last_resort and left * own_base >= self.wanted[kind] * base and left > 0
        return left >= base or (self.is_last_resort and kind in self.firsts and left > 0)
