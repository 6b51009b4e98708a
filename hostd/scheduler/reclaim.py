"""Which containers make way for a waiting request. Pure.

First those that lose no work: idle containers of functions, and busy ones after their inputs. Then
scavengers, work that leaves its GPUs unused, and the jobs that ``preemption`` allows. Nobody is
ended unless the whole request fits.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import reduce
from typing import TYPE_CHECKING, NamedTuple

from hostd.ids import HostId
from hostd.scheduler.fair_share import Standings
from hostd.scheduler.feasible import fits, helps, helps_with_gpus
from hostd.scheduler.ledger import Account, Ledger
from hostd.scheduler.rank import Candidate
from hostd.scheduler.request import AllocationRequest, Demand, Shape, Tier
from hostd.scheduler.resources import NOTHING, Resources
from hostd.scheduler.running_inputs import RunningInputs

if TYPE_CHECKING:
    from hostd.scheduler.preemption import Taker


class Stage(IntEnum):
    """How far a container is from being gone; the nearest are taken first."""

    STOPPING = 0
    IDLE = 1
    DRAINING = 2
    BUSY = 3
    SCAVENGER = 4
    """From here on work that loses what it has not saved."""
    UNUSED = 5
    BORROWED = 6
    """A function lists a container with this stage if nothing but a preemption may end it."""


class ModelUse(NamedTuple):
    """The work that uses a served model. The model's last engine does not make way for it."""

    users: frozenset[str]
    """These containers have asked the model, or are expected to."""
    sweeps: Mapping[tuple[str, Demand], int]
    """When a job of each owner and size has last asked. Older such jobs may be its sweep."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Holder:
    """A function whose containers may make way."""

    request_id: str
    """Under which it asks for containers itself."""
    ready: int
    """Its containers that take inputs."""
    kept: int
    """Its ``min_containers``."""
    next_input_at_us: int | None
    """When its next input came, else the running one; its last container yields to older work."""
    use: ModelUse | None = None


class Reclaimable(NamedTuple):
    """A container that ends already, or may be told to."""

    stage: Stage
    order: int
    """Within the stage."""
    id: str
    holder: Holder | None = None
    """None: it is no function's."""
    loss: float = 0
    """The work that its end would waste."""
    inputs: RunningInputs | None = None
    """A function's container that is busy runs these inputs."""

    def turn(self) -> tuple[Stage, int, float, str]:
        """The order in which they are taken."""
        return self.stage, self.order, self.loss, self.id

    @property
    def is_new(self) -> bool:
        """Whether it must still be told to end."""
        return self.stage not in (Stage.STOPPING, Stage.DRAINING)

    @property
    def is_in_use(self) -> bool:
        """Whether it is the last engine of a model that running work uses."""
        holder = self.holder
        if holder is None or holder.use is None or not self.is_new:
            return False
        return holder.ready == 1 and bool(holder.use.users)

    @property
    def is_permanent(self) -> bool:
        """Whether ``min_containers`` keeps it, so that nobody should wait for its end."""
        return self.is_new and self.holder is not None and self.holder.ready <= self.holder.kept


def running_inputs(reclaimable: Iterable[Reclaimable]) -> dict[str, RunningInputs]:
    """Return the inputs of the busy ones, by container."""
    return {each.id: each.inputs for each in reclaimable if each.inputs is not None}


class Offer:
    """Reclaimable containers by host."""

    def __init__(self, reclaimable: Iterable[Reclaimable], ledger: Ledger) -> None:
        self.by_host: dict[HostId, list[Reclaimable]] = {}
        self._sums: dict[HostId, Resources] = {}
        for each in sorted(reclaimable, key=Reclaimable.turn):
            if not each.is_permanent and (allocation := ledger.allocations.get(each.id)):
                self.by_host.setdefault(allocation.host_id, []).append(each)

    def plus(self, free: Resources, account: Account) -> Resources:
        """The most that is free on a host when they have ended."""
        key = account.host.id
        if key not in self.by_host:
            return free
        if key not in self._sums:
            parts = (account.shares[each.id] for each in self.by_host[key])
            self._sums[key] = reduce(Resources.plus, parts, NOTHING)
        return free.plus(self._sums[key])


class Victims:
    """The reclaimable containers of each host, as one pass uses them up."""

    def __init__(
        self,
        reclaimable: Iterable[Reclaimable],
        ledger: Ledger,
        standings: Standings,
        served: Collection[tuple[str, Demand]],
    ) -> None:
        """``served`` always holds the owner and size of each job that the pass has given room."""
        self._served = served
        self.swaps_models = False
        """While this is set, a model that has callers may take the room of another one in use."""
        self._ledger = ledger
        self._standings = standings
        self._offer = Offer(reclaimable, ledger)
        self._may_suffice: dict[tuple[Shape, Offer | None], set[HostId]] = {}
        self._used: set[str] = set()
        self._taken: Counter[Holder | None] = Counter()

    def may_suffice(self, shape: Shape, taker: Taker | None = None) -> set[HostId]:
        """The hosts with such containers that would have room for the shape without them all."""
        jobs = taker.offer if taker else None
        if (found := self._may_suffice.get((shape, jobs))) is None:
            found = self._may_suffice[shape, jobs] = set()
            for host_id in (jobs or self._offer).by_host:
                account = self._ledger.accounts[host_id]
                most = self._offer.plus(account.free, account)
                if shape.tier is Tier.NESTED or fits(
                    shape, jobs.plus(most, account) if jobs else most
                ):
                    found.add(host_id)
        return found

    def needed(
        self,
        request: AllocationRequest,
        shape: Shape,
        candidate: Candidate,
        chosen: Sequence[Reclaimable],
        taker: Taker | None,
        slow: Collection[str],
    ) -> tuple[list[Reclaimable], Resources] | None:
        """Who must end for one container to fit a host, and what is free then; None: it cannot.

        Args:
            candidate: the host, and what is free there without any more of them.
            chosen: for other containers of the same request.
            taker: its right to end borrowed jobs.
            slow: containers of functions for whose inputs it shall not wait.
        """
        account, free = candidate
        there = [
            each
            for each in self._offer.by_host.get(account.host.id, ())
            # A model's caller would not finish, since it waits for this very request.
            if each.id not in slow
            and (each.id not in request.callers or each.stage is Stage.STOPPING)
        ]
        if taker is not None:
            there = there + taker.offer.by_host.get(account.host.id, [])
        wanted = self._ledger.cost(shape) * request.count
        last = Stage.DRAINING if request.work_class == "scavenger" else Stage.BORROWED
        found: list[Reclaimable] = []
        for each in there:
            part = account.shares[each.id]
            if each.stage > last or each.id in self._used or not helps(shape, free, part):
                continue
            others = [*chosen, *found]
            if any(other.id == each.id for other in others):  # Both offers may have a function's.
                continue
            if taker is not None and each.stage is Stage.BORROWED:
                yields = taker.may_end(each, taker.lacking(free), others)
            elif each.stage is Stage.UNUSED:
                yields = helps_with_gpus(shape, free, part) and self._may_take_unused(each, request)
            else:
                yields = self._yields(each, request, wanted, others)
            if yields:
                found.append(each)
                free = part.plus(free)  # Its GPUs come first: those that are free stay so.
                if fits(shape, free):
                    break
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
            is_scavenger = self._ledger.allocations[each.id].is_scavenger
            cost = self._ledger.costs[each.id]
            self._standings.add(self._owner(each), -cost, is_scavenger=is_scavenger)

    def _owner(self, each: Reclaimable) -> str:
        return self._ledger.allocations[each.id].held.owner

    def _may_take_unused(self, each: Reclaimable, request: AllocationRequest) -> bool:
        """Not for one more container of a function, nor for what it may be waiting for itself."""
        is_awaited = request.tier is Tier.NESTED and self._owner(each) == request.owner
        return request.tier is not Tier.FURTHER and not is_awaited

    def _yields(
        self,
        each: Reclaimable,
        request: AllocationRequest,
        wanted: float,
        chosen: Sequence[Reclaimable],
    ) -> bool:
        """Whether a container makes way for a request that costs ``wanted``, besides ``chosen``."""
        holder = each.holder
        if holder is None or not each.is_new:
            return True
        if holder.request_id == request.id:
            return False
        if each.stage is not Stage.IDLE and not self._is_fair(each, request, wanted, chosen):
            return False
        next_at_us = holder.next_input_at_us
        is_overtaken = next_at_us is not None and request.submitted_at_us < next_at_us
        keeps_one = each.stage is Stage.BUSY and not (is_overtaken and request.tier < Tier.FURTHER)
        keeps_one = keeps_one or (holder.use is not None and self._is_needed(holder.use, request))
        taken = self._taken[holder] + sum(one.holder is holder and one.is_new for one in chosen)
        return holder.ready - taken > max(holder.kept, keeps_one)

    def _is_needed(self, use: ModelUse, request: AllocationRequest) -> bool:
        """Return whether a model would soon have to take its room back from a request."""
        is_exempt = request.tier is Tier.NESTED or request.work_class == "urgent"
        if self.swaps_models if request.callers else is_exempt:
            return False
        allocations = self._ledger.allocations
        users = (allocations[key] for key in use.users if key in allocations)
        if any(request.work_class == "scavenger" or not each.is_scavenger for each in users):
            return True
        sort = request.owner, request.demand
        if request.kind != "job" or request.submitted_at_us > use.sweeps.get(sort, -1):
            return False
        # While the sweep has other room it goes on, so its further jobs can wait for that.
        running = (each.request for each in allocations.values() if each.held.kind == "job")
        return sort in self._served or any(e and (e.owner, e.demand) == sort for e in running)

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
        if owner == request.owner or request.tier is Tier.NESTED:
            return request.tier is not Tier.FURTHER
        is_newcomer = not standings.rank(request.owner)[0]
        return standings.rank(request.owner, 0 if is_newcomer else wanted) <= standings.rank(
            owner, -lost
        )
