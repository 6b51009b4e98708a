"""Room for a served model whose callers hold what it needs. Pure.

A job that waits for an answer keeps its GPUs. So a sweep that fills the lab would wait for ever for
the model that it calls. The task that has least to lose is then preempted, however short it has
run. One caller always stays, since otherwise nobody would want the answer any more.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from hostd.scheduler import feasible
from hostd.scheduler.gpus import in_words
from hostd.scheduler.ledger import Allocation
from hostd.scheduler.preemption import Borrowed, Taker
from hostd.scheduler.rank import Candidate
from hostd.scheduler.reclaim import Offer, Reclaimable, Stage
from hostd.scheduler.request import AllocationRequest, Shape, title
from hostd.scheduler.resources import Kind
from hostd.scheduler.rules import Caps, Rules
from hostd.scheduler.running_inputs import WORTH_WAITING_S
from hostd.shared.units import spell_limit

NAMED_MAX: Final = 5


class ModelWait(NamedTuple):
    """Why a container gets no answer from a model."""

    text: str
    is_stuck: bool
    """Nothing will change until somebody stops a job."""


class Callers:
    """The work that waits for one model, as one pass sees it."""

    def __init__(
        self, request: AllocationRequest, borrowed: Borrowed, rules: Rules, ended: Collection[str]
    ) -> None:
        """``ended`` has the gangs that this pass has preempted."""
        self._request = request
        self._borrowed = borrowed
        self._rules = rules
        self._ledger = ledger = borrowed.ledger
        running = [e for e in ledger.allocations.values() if not (e.is_stopping or e.gang in ended)]
        self._waiting = [each for each in running if each.id in request.callers]
        works = {each.request.id for each in self._waiting if each.request is not None}
        self._tasks = [e for e in running if e.request is not None and e.request.id in works]
        """The waiting containers, and the others of the same jobs and functions."""

    def wait_for_others(
        self, shape: Shape, candidates: Sequence[Candidate], staying: Collection[str]
    ) -> bool:
        """Return whether a caller could make way, but other work gets a moment to end first.

        Args:
            staying: the containers that are not expected to end.
        """
        if self._borrowed.now_us - self._request.submitted_at_us >= WORTH_WAITING_S * 1e6:
            return False
        useful = _useful(shape, candidates)
        others = useful - {each.id for each in self._tasks} - {*staying}
        kinds = list(self._ledger.asked(shape))
        victims = (e for e in self._preemptible() if e.id in useful and self._may_end(e, kinds, ()))
        return bool(others) and any(victims)

    def taker(self, shape: Shape) -> Taker:
        """Return the model's right to preempt its callers."""
        offer = Offer(map(self._as_victim, self._preemptible()), self._ledger)
        wanted = self._ledger.asked(shape)
        return _CallersTaker(
            self._borrowed, self._request, offer, wanted, (), (), frozenset(), True, self._may_end
        )

    def victim_for_cap(self, caps: Caps) -> Reclaimable | None:
        """Return the task whose end lets the model start within its owner's cap on GPUs."""
        kinds = [self._ledger.all_gpus]
        for each in sorted(map(self._as_victim, self._preemptible()), key=Reclaimable.turn):
            job = self._ledger.allocations[each.id]
            if self._lifts_cap(caps, [job]) and self._may_end(job, kinds, ()):
                return each
        return None

    def is_cap_lifting(self, caps: Caps) -> bool:
        """Return whether the model is within the caps once the stopping containers have ended."""
        return self._lifts_cap(caps, [self._ledger.allocations[e] for e in self._ledger.stopping])

    def stuck_at_cap(self, caps: Caps, rule: str) -> str:
        """Say what is stuck if the callers' own GPUs fill the cap; empty if they do not."""
        if not self._lifts_cap(caps, self._waiting):
            return ""
        return self._stuck(self._waiting, f"a cap holds it back ({rule}), and its callers fill it")

    def stuck(
        self, shape: Shape, candidates: Sequence[Candidate], permanent: Collection[str]
    ) -> str:
        """Say what is stuck if only waiting callers could make room; empty if other work could."""
        useful, gangs = _useful(shape, candidates), {each.gang for each in self._waiting}
        holders = [each for each in self._tasks if each.id in useful and each.gang in gangs]
        if not holders or useful - {each.id for each in holders} - {*permanent}:
            return ""
        needs = in_words(shape.gpu) or "cores and memory"
        return self._stuck(holders, f"it needs {needs}, and its callers hold all that it could get")

    def _stuck(self, holders: Sequence[Allocation], why: str) -> str:
        named = list(
            dict.fromkeys(
                f"{title(e.held.owner, e.held.kind, e.held.name)} {self._why_spared(e)}"
                for e in holders
            )
        )
        more = [f"{len(named) - NAMED_MAX} more"] if len(named) > NAMED_MAX else []
        return (
            f"{self._request.title} and the work that waits for it are stuck: {why}. None makes"
            f" way: {'; '.join(named[:NAMED_MAX] + more)}. Stop one of them with hostctl stop, or"
            " serve the model with --min-containers 1 before such work starts"
        )

    def _why_spared(self, job: Allocation) -> str:
        if {each.gang for each in self._waiting} == {job.gang}:
            return "is its only caller"
        if not self._rules.preempts:
            return "is spared, because preemption is off"
        if not self._rules.covers(job.request):
            return "is spared, because it is a function"
        if job.request is not None and not job.may_be_preempted:
            return f"is {job.request.work_class}"
        if self._borrowed.has_much_to_lose(job):
            return f"is not --resumable and has run for {spell_limit(self._rules.spare_after_s)}"
        return "would not free enough"

    def _preemptible(self) -> list[Allocation]:
        if not self._rules.preempts:
            return []
        return [e for e in self._tasks if e.may_be_preempted and self._rules.covers(e.request)]

    def _as_victim(self, job: Allocation) -> Reclaimable:
        return Reclaimable(Stage.BORROWED, 0, job.id, loss=self._borrowed.loss(job))

    def _lifts_cap(self, caps: Caps, ending: Sequence[Allocation]) -> bool:
        freed: dict[str, float] = {}
        for job in {each.gang: each for each in ending}.values():
            gpus = self._ledger.accounts[job.host_id].gpus_of(job.held) * job.members
            freed[job.held.owner] = freed.get(job.held.owner, 0) + gpus
        return not caps.without(freed).allowed(self._request)[1]

    def _may_end(
        self, job: Allocation, kinds: Sequence[Kind], ending: Sequence[Allocation]
    ) -> bool:
        gangs = {job.gang, *(each.gang for each in ending)}
        if all(each.gang in gangs for each in self._waiting):
            return False
        if not self._borrowed.has_much_to_lose(job):
            return True
        own = [each for each in ending if each.held.owner == job.held.owner]
        return any(self._borrowed.exceeds_bound(job.held.owner, kind, own) for kind in kinds)


@dataclass(frozen=True, slots=True)
class _CallersTaker(Taker):
    """A model that may end its callers, whatever their owners' shares are."""

    allows: Callable[[Allocation, Sequence[Kind], Sequence[Allocation]], bool]

    def may_end(
        self, each: Reclaimable, kinds: Sequence[Kind], chosen: Sequence[Reclaimable]
    ) -> bool:
        allocations = self.borrowed.ledger.allocations
        ending = [allocations[one.id] for one in chosen if one.stage is Stage.BORROWED]
        return self.allows(allocations[each.id], kinds, ending)


def _useful(shape: Shape, candidates: Sequence[Candidate]) -> set[str]:
    """Return the containers whose end would bring a host nearer to fitting the shape."""
    return {
        key
        for account, free in candidates
        if feasible.fits(shape, account.host.usable)
        for key, part in account.shares.items()
        if feasible.helps(shape, free, part)
    }
