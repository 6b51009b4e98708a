"""Where room is kept for the first request that does not fit, so that it cannot starve. Pure."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass

from hostd.ids import HostId
from hostd.model.allocations import HeldAllocation
from hostd.scheduler.durations import Durations
from hostd.scheduler.feasible import fits, helps, share
from hostd.scheduler.ledger import Account, Allocation
from hostd.scheduler.rank import Candidate
from hostd.scheduler.reclaim import Reclaimable
from hostd.scheduler.request import AllocationRequest, Shape, Tier
from hostd.scheduler.resources import NOTHING, Resources
from hostd.scheduler.unified_memory import need_on


@dataclass(frozen=True, slots=True, kw_only=True)
class Reservation:
    """Parts of hosts that later requests leave alone, unless they end in time."""

    number: int
    """Among those of its pass."""
    request: AllocationRequest
    shares: Mapping[HostId, Resources]
    last: HeldAllocation | None
    """The work whose end it waits for longest."""
    due_at_us: float
    """When that is expected to end; infinite: nobody knows."""
    allows_backfill: bool
    """Not for one container while it waits for younger work that is overdue: wrong estimates would
    delay it again and again. A gang waits for so many hosts that one of them nearly always is."""

    def binds(self, request: AllocationRequest, ends_at_us: float) -> bool:
        """Whether a later request, expected to end at this time, must leave the room alone.

        A nested one need not: the work that the reservation waits for may be waiting for it.
        """
        if self.allows_backfill and ends_at_us <= self.due_at_us and ends_at_us < math.inf:
            return False
        is_younger = request.submitted_at_us >= self.request.submitted_at_us
        return request.tier is not Tier.NESTED and (is_younger or request.tier < Tier.FURTHER)


@dataclass(frozen=True, slots=True)
class _Outlook:
    """A host at the time when enough has ended for one more container."""

    at_us: float
    host_id: HostId
    free: Resources
    ended: list[Allocation]


class Ends:
    """When allocations are expected to end, as one pass sees it."""

    def __init__(
        self, reclaimable: Collection[Reclaimable], durations: Durations, now_us: int
    ) -> None:
        self._known: dict[str, float | None] = {
            each.id: None if each.is_permanent else 0 for each in reclaimable if not each.is_in_use
        }
        self._durations = durations
        self._now_us = now_us

    def of(self, allocation: Allocation) -> float | None:
        """On the wall clock; None: never."""
        if (key := allocation.held.id) not in self._known:
            self._known[key] = self._durations.expected_end_us(allocation, self._now_us)
        return self._known[key]


def reserve(
    request: AllocationRequest,
    candidates: Iterable[Candidate],
    ends: Ends,
    durations: Durations,
    *,
    number: int,
    now_us: int,
) -> Reservation | None:
    """Reserve the hosts where the request fits soonest; None: no end of any work would help."""
    shape = request.shape
    ends_at_us = ends.of
    hosts = {account.host.id: (account, free) for account, free in candidates}
    outlooks: dict[HostId, _Outlook | None] = {}
    by_us = math.inf
    for key, each in hosts.items():
        outlooks[key] = outlook = _outlook(shape, *each, ends_at_us, by_us=by_us)
        if outlook is not None and request.count == 1:
            by_us = min(by_us, outlook.at_us)
    shares: dict[HostId, Resources] = {}
    chosen: list[_Outlook] = []
    for _ in range(request.count):
        possible = (each for each in outlooks.values() if each is not None)
        found = min(possible, key=lambda o: (o.at_us, len(o.ended), o.host_id), default=None)
        if found is None:
            return None
        chosen.append(found)
        host_id = found.host_id
        shares[host_id] = shares.get(host_id, NOTHING).plus(share(shape, found.free))
        if request.constraints.is_spread:
            outlooks[host_id] = None
        elif request.count > 1:
            outlooks[host_id] = _outlook(shape, *hosts[host_id], ends_at_us, shares[host_id])
    awaited = [allocation for each in chosen for allocation in each.ended]
    return Reservation(
        number=number,
        request=request,
        shares={host_id: each._replace(starts=0) for host_id, each in shares.items()},
        last=awaited[-1].held if awaited else None,
        due_at_us=chosen[-1].at_us,
        allows_backfill=request.count > 1
        or not any(
            each.submitted_at_us > request.submitted_at_us and durations.is_overdue(each, now_us)
            for each in awaited
        ),
    )


def _outlook(
    shape: Shape,
    account: Account,
    free: Resources,
    ends_at_us: Callable[[Allocation], float | None],
    taken: Resources = NOTHING,
    *,
    by_us: float = math.inf,
) -> _Outlook | None:
    """Let a host's allocations end in the expected order until the shape fits.

    Args:
        ends_at_us: None for one that never ends.
        taken: for other containers of the same request.
        by_us: a later outlook is of no interest.
    """
    capacity = account.host.capacity
    if not fits(shape, capacity.minus(taken)):
        return None
    at_us, left, ended = 0.0, free.minus(taken), list[Allocation]()
    if not fits(shape, left):
        lacks_only_gpus = need_on(shape, capacity).fits(left)
        useful = (
            key for key, part in account.shares.items() if part.devices or not lacks_only_gpus
        )
        times = ((ends_at_us(account.allocations[key]), key) for key in useful)
        for end_us, key in sorted((end_us, key) for end_us, key in times if end_us is not None):
            if end_us > by_us:
                return None
            if helps(shape, left, part := account.shares[key]):
                at_us, free = end_us, free.plus(part)
                ended.append(account.allocations[key])
                if fits(shape, left := free.minus(taken)):
                    break
    return _Outlook(at_us, account.host.id, left, ended) if fits(shape, left) else None
