"""Which containers make way for a waiting request. Pure.

Only what loses no work is reclaimed: idle containers of functions, and busy ones after their
inputs. Nobody is ended unless the whole request fits then.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import reduce
from typing import NamedTuple

from hostd.ids import HostId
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
        return self.stage in (Stage.IDLE, Stage.BUSY)

    @property
    def is_permanent(self) -> bool:
        """Whether ``min_containers`` keeps it, so that nobody should wait for its end."""
        return self.is_new and self.holder.ready <= self.holder.kept


class Victims:
    """The reclaimable containers of each host, as one pass uses them up."""

    def __init__(self, reclaimable: Iterable[Reclaimable], ledger: Ledger) -> None:
        self._by_host: dict[HostId, list[Reclaimable]] = {}
        for each in sorted(reclaimable):
            if not each.is_permanent and (allocation := ledger.allocations.get(each.id)):
                self._by_host.setdefault(allocation.host_id, []).append(each)
        self._sums: dict[tuple[HostId, Stage], Resources] = {}
        self._used: set[str] = set()
        self._taken: Counter[Holder] = Counter()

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
        last = Stage.IDLE if request.tier is Tier.FURTHER else Stage.BUSY
        there = self._by_host.get(account.host.id, ())
        if not fits(shape, free.plus(self._sum(account, last)) if there else free):
            return None
        found: list[Reclaimable] = []
        for each in there:
            if each.stage > last or fits(shape, free):
                break
            part = account.shares[each.id]
            if helps(shape, free, part) and self._yields(each, request, [*chosen, *found]):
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

    def _sum(self, account: Account, last: Stage) -> Resources:
        """The most that reclaiming could free on a host."""
        key = account.host.id, last
        if key not in self._sums:
            there = self._by_host.get(account.host.id, ())
            parts = (account.shares[each.id] for each in there if each.stage <= last)
            self._sums[key] = reduce(Resources.plus, parts, NOTHING)
        return self._sums[key]

    def _yields(
        self, each: Reclaimable, request: AllocationRequest, chosen: Sequence[Reclaimable]
    ) -> bool:
        holder = each.holder
        if each.id in self._used or each in chosen:
            return False
        if not each.is_new:
            return True
        if holder.request_id == request.id:
            return False
        next_at_us = holder.next_input_at_us
        is_overtaken = next_at_us is not None and request.submitted_at_us < next_at_us
        kept = holder.kept if each.stage is Stage.IDLE or is_overtaken else max(holder.kept, 1)
        taken = self._taken[holder] + sum(one.holder is holder and one.is_new for one in chosen)
        return holder.ready - taken > kept
