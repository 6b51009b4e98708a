"""Decides which hosts own which partitions, and who stands in for them. All of it is pure.

Hosts own partitions in proportion to their capacity. A change starts from the last layout, so that
only the share of a host that joins or leaves moves. Among equal moves it prefers those that reuse a
set of owners: content is lost only when all hosts of one set fail.
"""

from __future__ import annotations

import hashlib
import math
from collections import Counter
from collections.abc import Callable, Collection, Container, Mapping, Sequence
from typing import Final

from hostd.fs.reclaim.partitions import PARTITIONS
from hostd.ids import HostId

Owners = tuple[HostId, ...]
_VACANT: Final = HostId("")
CAPACITY_DRIFT: Final = 1.4
"""A measured capacity counts once it has changed by this factor: jobs' own files come and go."""


def shares(
    capacities: Mapping[HostId, int], copies: int, owned: Counter[HostId]
) -> dict[HostId, int]:
    """Return how many partitions each host should own, rounded towards what it has ``owned``."""
    exact: dict[HostId, float] = {}
    slots, total = float(PARTITIONS * copies), sum(capacities.values())
    for host in sorted(capacities, key=lambda each: (-capacities[each], each)):
        exact[host] = min(PARTITIONS, slots * capacities[host] / total)
        slots, total = slots - exact[host], total - capacities[host]
    found = {host: int(share) for host, share in exact.items()}
    uneven = (host for host in exact if exact[host] > found[host])
    by_remainder = sorted(uneven, key=lambda e: (owned[e] <= found[e], found[e] - exact[e]))
    for host in by_remainder[: PARTITIONS * copies - sum(found.values())]:
        found[host] += 1
    return found


def assign(
    earlier: Sequence[Owners], capacities: Mapping[HostId, int], replicas: int
) -> tuple[Owners, ...]:
    """Return the owners of each partition. ``earlier`` is empty for the first layout."""
    capacities = {host: size for host, size in capacities.items() if size > 0}
    copies = min(replicas, len(capacities))
    wanted = shares(capacities, copies, Counter(host for owners in earlier for host in owners))
    if not any(host in capacities for owners in earlier for host in owners):
        slots = [host for host, share in wanted.items() for _ in range(share)]
        return tuple(tuple(sorted(slots[number::PARTITIONS])) for number in range(PARTITIONS))
    table = _Table(wanted)
    for number, owners in enumerate(earlier):
        kept = [host for host in owners if host in capacities][:copies]
        table.add(number, tuple(sorted(kept + [_VACANT] * (copies - len(kept)))))
    table.balance()
    found = {number: owners for owners, numbers in table.sets.items() for number in numbers}
    return tuple(found[number] for number in range(PARTITIONS))


class _Table:
    """Partitions by their set of owners, while they are handed from host to host."""

    def __init__(self, wanted: Mapping[HostId, int]) -> None:
        self.sets: dict[Owners, list[int]] = {}
        self._excess = Counter({host: -share for host, share in wanted.items()})

    def add(self, number: int, owners: Owners) -> None:
        self.sets.setdefault(owners, []).append(number)
        for host in owners:
            self._excess[host] += 1

    def balance(self) -> None:
        excess = self._excess
        while excess and excess[taker := min(excess, key=excess.__getitem__)] < 0:
            if not self._take(taker, lambda host: excess[host] > 0, PARTITIONS):
                self._take_by_detour(taker)

    def _take_by_detour(self, taker: HostId) -> None:
        """Let a third host take a partition that the taker owns already, and give it another."""
        crowded = next(e for e in self.sets if any(self._excess[host] > 0 for host in e))
        third = next(h for e in self.sets if taker not in e for h in e if h not in crowded)
        self._take(taker, lambda host: host == third, 1)
        self._take(third, lambda host: self._excess[host] > 0, 1)

    def _take(self, taker: HostId, may_give: Callable[[HostId], bool], limit: int) -> bool:
        """Make the move that leaves the fewest sets, and return whether there was any."""
        best = None
        for owners, numbers in self.sets.items():
            for place, giver in () if taker in owners else enumerate(owners):
                if may_give(giver):
                    new = tuple(sorted((*owners[:place], *owners[place + 1 :], taker)))
                    offered = max(self._excess[giver], 1)
                    count = min(len(numbers), offered, -self._excess[taker], limit)
                    growth = (new not in self.sets) - (count == len(numbers))
                    move = (growth, -count, new, owners, giver)
                    best = move if best is None else min(best, move)
        if best is None:
            return False
        _, negative_count, new, owners, giver = best
        self.sets.setdefault(new, []).extend(self.sets[owners][negative_count:])
        del self.sets[owners][negative_count:]
        if not self.sets[owners]:
            del self.sets[owners]
        self._excess[giver] += negative_count
        self._excess[taker] -= negative_count
        return True


def has_drifted(recorded: int, measured: int) -> bool:
    """Return whether a measured capacity differs enough to be worth moving content."""
    return max(recorded, measured) > CAPACITY_DRIFT * min(recorded, measured)


def preference(owners: Owners, capacities: Mapping[HostId, int]) -> Owners:
    """Return the owners, and then their stand-ins by weighted rendezvous hashing."""

    def distance(host: HostId) -> float:
        drawn = hashlib.blake2b(" ".join((*owners, host)).encode(), digest_size=6).digest()
        return -math.log((int.from_bytes(drawn) + 1) / 2**48) / capacities[host]

    others = [host for host, size in capacities.items() if size > 0 and host not in owners]
    return (*(host for host in owners if capacities.get(host)), *sorted(others, key=distance))


def holders_first(order: Sequence[HostId], holders: Container[HostId]) -> Owners:
    """Return the order in which a writer asks for copies: first the hosts that have the blob."""
    return tuple(sorted(order, key=lambda host: host not in holders))


def next_holders(
    order: Sequence[HostId], holders: Container[HostId], unable: Collection[HostId], copies: int
) -> list[HostId]:
    """Return the hosts that should get a blob, so that the first able ones in its order have it."""
    chosen: list[HostId] = []
    for host in order:
        if len(chosen) >= copies:
            break
        if host in holders or host not in unable:
            chosen.append(host)
    return [host for host in chosen if host not in holders]
