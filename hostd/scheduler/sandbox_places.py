"""Keeps one owner from taking all of a host's places for sandboxes. Pure.

Sandboxes are never preempted, and those of a client that has died stay until their time is over.
So a colleague would be locked out for hours, unless some places stay free in the first place.
"""

from __future__ import annotations

from collections import Counter
from functools import cached_property, reduce

from hostd.ids import HostId
from hostd.scheduler.ledger import Ledger
from hostd.scheduler.request import AllocationRequest, Tier
from hostd.scheduler.resources import NOTHING, Resources

HELD_PER_FREE = 9
"""An owner takes at most nine tenths of the places that the others leave on a host."""


class SandboxPlaces:
    """Counts the sandboxes of each owner and of each parent while one pass gives more."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._given: Counter[tuple[str, HostId]] = Counter()
        self._children: dict[str, Resources] = {}
        """What the sandboxes of a parent hold, for each parent that was asked about."""
        self._given_children: dict[str, Resources] = {}
        self.nested: dict[HostId, Resources] = {}
        """What this pass has given to nested sandboxes, before anybody could reserve it."""

    @cached_property
    def _held(self) -> Counter[tuple[str, HostId]]:
        return Counter(
            (each.held.owner, each.host_id)
            for each in self._ledger.allocations.values()
            if each.held.kind == "sandbox"
        )

    def add(self, request: AllocationRequest, host_id: HostId, share: Resources) -> None:
        """Count one more sandbox."""
        self._given[request.owner, host_id] += 1
        if request.tier is Tier.NESTED:
            self.nested[host_id] = self.nested.get(host_id, NOTHING).plus(share)
        if parent := request.parent:
            self._given_children[parent] = self._given_children.get(parent, NOTHING).plus(share)

    def held(self, owner: str, host_id: HostId) -> int:
        """Return how many sandboxes an owner has on a host."""
        return self._held[owner, host_id] + self._given[owner, host_id]

    def fits_parent(self, request: AllocationRequest) -> bool:
        """Return whether a parent's own cores and memory are enough for one more sandbox."""
        demand, parent = request.demand, self._ledger.allocations.get(request.parent)
        if parent is None or demand.gpu or not (demand.cpu or demand.memory_mib):
            return False
        if parent.id not in self._children:
            shares = (
                self._ledger.accounts[each.host_id].shares[key]
                for key, each in self._ledger.allocations.items()
                if each.request is not None and each.request.parent == parent.id
            )
            self._children[parent.id] = reduce(Resources.plus, shares, NOTHING)
        used = self._children[parent.id].plus(self._given_children.get(parent.id, NOTHING))
        left = Resources(parent.held.cpu, parent.held.memory_mib).minus(used)
        return Resources(demand.cpu, demand.memory_mib).fits(left)

    def are_kept_for_others(self, owner: str, host_id: HostId, free: int) -> bool:
        """Return whether a host has free places, of which this owner may take none."""
        held = self.held(owner, host_id)
        return held > 0 and free > 0 and (free == 1 or held >= HELD_PER_FREE * free)
