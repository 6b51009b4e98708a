"""Which containers make way for a waiting request. Pure.

First those that lose no work: idle containers of functions, and busy ones after their inputs. Then,
for a request within its owner's share, jobs whose owners keep their share without them. Nobody is
ended unless the whole request fits then.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import reduce
from typing import NamedTuple

from hostd.ids import HostId
from hostd.scheduler.fair_share import Standings
from hostd.scheduler.feasible import fits, helps
from hostd.scheduler.ledger import Account, Ledger
from hostd.scheduler.request import AllocationRequest, Shape, Tier
from hostd.scheduler.resources import NOTHING, Resources


class Stage(IntEnum):
    """How far a container is from being gone; the nearest are taken first."""

    STOPPING = 0
    IDLE = 1
    DRAINING = 2
    BUSY = 3
    PREEMPTIBLE = 4
    """A job, which loses what it has not saved."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Holder:
    """A function or job whose containers may make way."""

    request_id: str
    """Under which it asks for containers itself."""
    ready: int
    """Its containers that take inputs."""
    kept: int
    """Its ``min_containers``."""
    together: int = 1
    """Its containers that end if one of them is preempted."""
    next_input_at_us: int | None
    """When its next input came, else the running one; its last container yields to older work."""


class Reclaimable(NamedTuple):
    """A container that ends already, or may be told to. They sort in the order of taking."""

    stage: Stage
    order: int
    """Within the stage."""
    id: str
    holder: Holder

    @property
    def is_new(self) -> bool:
        """Whether it must still be told to end."""
        return self.stage not in (Stage.STOPPING, Stage.DRAINING)

    @property
    def is_permanent(self) -> bool:
        """Whether ``min_containers`` keeps it, so that nobody should wait for its end."""
        return self.is_new and self.holder.ready <= self.holder.kept


def jobs_that_may_end(ledger: Ledger, *, begun_before_us: int) -> list[Reclaimable]:
    """The jobs that end already, and those that may be preempted: least unsaved work first."""
    found, holders = [], dict[str, Holder]()
    for key, each in ledger.allocations.items():
        if (request := each.request) is None or not request.is_preemptible:
            continue
        may_yield = request.work_class in ("normal", "scavenger")
        if each.is_stopping or (may_yield and each.started_at_us <= begun_before_us):
            count = request.count
            new = Holder(request_id=key, ready=count, kept=0, together=count, next_input_at_us=None)
            holder = holders.setdefault(request.id, new) if count > 1 else new
            stage = Stage.STOPPING if each.is_stopping else Stage.PREEMPTIBLE
            found.append(
                Reclaimable(stage, -max(each.started_at_us, each.saved_at_us), key, holder)
            )
    return found


class Victims:
    """The reclaimable containers of each host, as one pass uses them up."""

    def __init__(
        self, reclaimable: Iterable[Reclaimable], ledger: Ledger, standings: Standings
    ) -> None:
        self._ledger = ledger
        self._standings = standings
        self._may_suffice: dict[Shape, bool] = {}
        self._by_host: dict[HostId, list[Reclaimable]] = {}
        for each in sorted(reclaimable):
            if not each.is_permanent and (allocation := ledger.allocations.get(each.id)):
                self._by_host.setdefault(allocation.host_id, []).append(each)
        self._sums: dict[tuple[HostId, Stage], Resources] = {}
        self._used: set[str] = set()
        self._taken: Counter[Holder] = Counter()

    def may_suffice(self, shape: Shape) -> bool:
        """Whether a container of the shape would fit some host without all of them."""
        if shape not in self._may_suffice:
            accounts = (self._ledger.accounts[host_id] for host_id in self._by_host)
            self._may_suffice[shape] = shape.tier is Tier.NESTED or any(
                fits(shape, each.free.plus(self._sum(each, Stage.PREEMPTIBLE))) for each in accounts
            )
        return self._may_suffice[shape]

    def needed(
        self,
        request: AllocationRequest,
        shape: Shape,
        account: Account,
        free: Resources,
        chosen: Sequence[Reclaimable],
    ) -> tuple[list[Reclaimable], Resources] | None:
        """Who must end for one container to fit a host, and what is free then; None: it cannot.

        Args:
            free: there, without any more of them.
            chosen: for other containers of the same request.
        """
        there = self._by_host.get(account.host.id, ())
        if not there:
            return ([], free) if fits(shape, free) else None
        wanted = self._ledger.cost(shape) * request.count
        is_within_share = self._standings.surplus(request.owner, wanted) <= 0
        may_preempt = is_within_share and request.tier is not Tier.FURTHER
        last = Stage.PREEMPTIBLE if may_preempt else Stage.BUSY
        if not fits(shape, free.plus(self._sum(account, last))):
            return None
        found: list[Reclaimable] = []
        for each in there:
            if each.stage > last or fits(shape, free):
                break
            part = account.shares[each.id]
            if helps(shape, free, part) and self._yields(each, request, wanted, [*chosen, *found]):
                found.append(each)
                free = part.plus(free)  # Its GPUs come first: those that are free stay so.
        if not fits(shape, free):
            return None
        for each in reversed(found[:-1]):  # A later one may have made an earlier one needless.
            if fits(shape, without := free.minus(account.shares[each.id])):
                found.remove(each)
                free = without
        return found, free

    def use(self, chosen: Iterable[Reclaimable]) -> None:
        """These are spoken for."""
        for each in chosen:
            self._used.add(each.id)
            self._taken[each.holder] += each.is_new
            self._standings.add(self._owner(each), -self._ledger.costs[each.id])

    def _owner(self, each: Reclaimable) -> str:
        return self._ledger.allocations[each.id].held.owner

    def _sum(self, account: Account, last: Stage) -> Resources:
        """The most that reclaiming could free on a host."""
        key = account.host.id, last
        if key not in self._sums:
            there = self._by_host.get(account.host.id, ())
            parts = (account.shares[each.id] for each in there if each.stage <= last)
            self._sums[key] = reduce(Resources.plus, parts, NOTHING)
        return self._sums[key]

    def _yields(
        self,
        each: Reclaimable,
        request: AllocationRequest,
        wanted: float,
        chosen: Sequence[Reclaimable],
    ) -> bool:
        """Whether a container makes way for a request that costs ``wanted``, besides ``chosen``."""
        holder = each.holder
        if each.id in self._used or each in chosen:
            return False
        if not each.is_new:
            return True
        if holder.request_id == request.id:
            return False
        if each.stage is not Stage.IDLE and not self._is_fair(each, request, wanted, chosen):
            return False
        next_at_us = holder.next_input_at_us
        is_overtaken = next_at_us is not None and request.submitted_at_us < next_at_us
        keeps_one = each.stage is Stage.BUSY and not (is_overtaken and request.tier < Tier.FURTHER)
        taken = self._taken[holder] + sum(one.holder is holder and one.is_new for one in chosen)
        return holder.ready - taken > max(holder.kept, keeps_one)

    def _is_fair(
        self,
        each: Reclaimable,
        request: AllocationRequest,
        wanted: float,
        chosen: Sequence[Reclaimable],
    ) -> bool:
        """Whether the owner of a container that works would not be entitled to take it back."""
        owner, standings, costs = self._owner(each), self._standings, self._ledger.costs
        lost = costs[each.id] + sum(costs[one.id] for one in chosen if self._owner(one) == owner)
        if each.stage is Stage.PREEMPTIBLE:
            # A gang ends as a whole.
            jobs = {one.holder: one for one in (*chosen, each) if self._owner(one) == owner}
            lost = sum(costs[one.id] * holder.together for holder, one in jobs.items())
            return standings.surplus(owner, -lost) >= 0
        if owner == request.owner or request.tier is Tier.NESTED:
            return request.tier is not Tier.FURTHER
        is_newcomer = not standings.rank(request.owner)[0]
        return standings.rank(request.owner, 0 if is_newcomer else wanted) <= standings.rank(
            owner, -lost
        )
