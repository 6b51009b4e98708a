"""Where room is kept for the first request that does not fit, so that it cannot starve. Pure."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from hostd.ids import HostId
from hostd.model.allocations import HeldAllocation
from hostd.scheduler.feasible import fits, helps, share
from hostd.scheduler.ledger import Account
from hostd.scheduler.rank import Candidate
from hostd.scheduler.reclaim import Reclaimable
from hostd.scheduler.request import AllocationRequest, Shape, Tier
from hostd.scheduler.resources import NOTHING, Resources


@dataclass(frozen=True, slots=True, kw_only=True)
class Reservation:
    """Parts of hosts that younger requests leave alone."""

    request: AllocationRequest
    shares: Mapping[HostId, Resources]
    last: HeldAllocation | None
    """The work whose end it waits for longest, going by time limits."""

    def binds(self, request: AllocationRequest) -> bool:
        """Whether a request that is served later must leave the reserved room alone.

        A nested one need not: the work that the reservation waits for may be waiting for it.
        """
        is_younger = request.submitted_at_us >= self.request.submitted_at_us
        return request.tier is not Tier.NESTED and (is_younger or request.tier is Tier.FIRST)


@dataclass(frozen=True, slots=True)
class _Outlook:
    """A host at the time when enough has ended for one more container."""

    at_us: float
    ends: int
    host_id: HostId
    free: Resources
    last: HeldAllocation | None


def reserve(
    request: AllocationRequest,
    candidates: Iterable[Candidate],
    reclaimable: Collection[Reclaimable],
) -> Reservation | None:
    """Reserve the hosts where the request fits soonest; None: no end of any work would help."""
    shape = request.shape
    soon = {each.id: not each.is_permanent for each in reclaimable}
    hosts = {account.host.id: (account, free) for account, free in candidates}
    outlooks = {key: _outlook(shape, account, free, soon) for key, (account, free) in hosts.items()}
    shares: dict[HostId, Resources] = {}
    last = None
    for _ in range(request.count):
        possible = (each for each in outlooks.values() if each is not None)
        found = min(possible, key=lambda each: (each.at_us, each.ends, each.host_id), default=None)
        if found is None:
            return None
        host_id, last = found.host_id, found.last
        shares[host_id] = shares.get(host_id, NOTHING).plus(share(shape, found.free))
        if request.count > 1:
            outlooks[host_id] = _outlook(shape, *hosts[host_id], soon, taken=shares[host_id])
    kept = {host_id: each._replace(starts=0) for host_id, each in shares.items()}
    return Reservation(request=request, shares=kept, last=last)


def _outlook(
    shape: Shape,
    account: Account,
    free: Resources,
    soon: Mapping[str, bool],
    taken: Resources = NOTHING,
) -> _Outlook | None:
    """Let a host's allocations end in the order of their time limits until the shape fits.

    Args:
        soon: of reclaimable containers, whether each can be had; the others never end.
        taken: for other containers of the same request.
    """
    if not fits(shape, account.host.capacity):
        return None
    ends = sorted(
        (0 if key in soon else each.held.ends_by_us or math.inf, key)
        for key, each in account.allocations.items()
        if soon.get(key, True)
    )
    at_us, count, last, left = 0.0, 0, None, free.minus(taken)
    for ends_at_us, key in () if fits(shape, left) else ends:
        if helps(shape, left, part := account.shares[key]):
            at_us, count, last = ends_at_us, count + 1, account.allocations[key].held
            free = free.plus(part)
            if fits(shape, left := free.minus(taken)):
                break
    return _Outlook(at_us, count, account.host.id, left, last) if fits(shape, left) else None
