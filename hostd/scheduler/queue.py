"""The one queue of allocation requests, and the order in which they are served.

Nested requests and heirs come first, then one request that has waited very long, then the owners by
their standing. An owner's own requests go by tier, then by age.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from hostd.scheduler.fair_share import Standings
from hostd.scheduler.request import AllocationRequest, Shape, Tier

DAY_US: Final = 86_400 * 1_000_000
GANG_SENIOR_US: Final = DAY_US
SENIOR_US: Final = 7 * DAY_US
"""A request that has waited so long goes before all owners: by standing alone, the reservation
could move on to others for ever. A gang, whose room takes longest to gather, does so earlier."""


class Entry(NamedTuple):
    """A request in the queue. The entries of one owner sort in the order of service."""

    tier: Tier
    submitted_at_us: int
    number: int
    """Unique, by arrival: decides between requests of the same age."""
    request: AllocationRequest
    shape: Shape
    likeness: tuple[str, ...]

    @classmethod
    def of(cls, request: AllocationRequest, number: int) -> Entry:
        """The entry of a request that arrived with this number."""
        order = request.tier, request.submitted_at_us, number
        return cls(*order, request, request.shape, request.likeness)


class Queue:
    """Waiting requests by owner and shape: a pass need not look behind one that must wait."""

    def __init__(self) -> None:
        self._entries: dict[str, Entry] = {}
        self._lines: dict[tuple[str, Shape], list[Entry]] = {}
        self._arrivals = 0

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[AllocationRequest]:
        """In no particular order."""
        return (entry.request for entry in self._entries.values())

    @property
    def lines(self) -> Mapping[tuple[str, Shape], Sequence[Entry]]:
        """The entries of each owner and shape, oldest first; none of the lists is empty."""
        return self._lines

    @property
    def owners(self) -> set[str]:
        """Those who wait."""
        return {owner for owner, _ in self._lines}

    def get(self, request_id: str) -> AllocationRequest | None:
        """The request with this id, if it waits."""
        entry = self._entries.get(request_id)
        return None if entry is None else entry.request

    def put(self, request: AllocationRequest) -> None:
        """Add a request, or replace the one with its id."""
        earlier = self._entries.get(request.id)
        self.remove(request.id)
        self._arrivals += 1
        entry = Entry.of(request, self._arrivals if earlier is None else earlier.number)
        self._entries[request.id] = entry
        insort(self._lines.setdefault((request.owner, entry.shape), []), entry)

    def remove(self, request_id: str) -> None:
        """Take a request out; nothing if it does not wait."""
        entry = self._entries.pop(request_id, None)
        if entry is None:
            return
        key = entry.request.owner, entry.shape
        line = self._lines[key]
        del line[bisect_left(line, entry)]
        if not line:
            del self._lines[key]

    def in_order(
        self, standings: Standings, cost: Callable[[Shape], float], *, now_us: int
    ) -> Iterator[AllocationRequest]:
        """All requests, in the order in which they would start if each fitted in its turn."""
        turns = Turns(self._lines.values(), standings, now_us=now_us)
        for entry in turns:
            standings.add(entry.request.owner, cost(entry.shape) * entry.shape.members)
            turns.go_on()
            yield entry.request

    def check(self) -> None:
        """Assert that the indexes agree."""
        lined = [each for line in self._lines.values() for each in line]
        assert sorted(lined) == sorted(self._entries.values())
        for key, line in self._lines.items():
            assert line == sorted(line), key
            assert {(each.request.owner, each.shape) for each in line} == {key}


_Head = tuple[Entry, Iterator[Entry]]


class Turns:
    """Yields the entry whose turn it is. Standings may change between two turns.

    The rest of a line follows only if ``go_on`` is called.
    """

    def __init__(
        self, lines: Iterable[Sequence[Entry]], standings: Standings, *, now_us: int
    ) -> None:
        self._standings = standings
        self._heads: dict[str, list[_Head]] = {}
        """Of each owner, a heap."""
        self._urgent: list[_Head] = []
        self._rest: Iterator[Entry] = iter(())
        heads = [(next(rest), rest) for rest in map(iter, lines)]
        overdue = [head for head in heads if _is_senior(head[0], now_us)]
        self._senior = min(overdue, default=None)
        for head in heads:
            if head is not self._senior:
                self._push(*head)

    def __iter__(self) -> Iterator[Entry]:
        while (head := self._next()) is not None:
            entry, self._rest = head
            yield entry

    def go_on(self) -> None:
        """The next of the last entry's line gets a turn too."""
        if (following := next(self._rest, None)) is not None:
            self._push(following, self._rest)

    def add(self, entry: Entry) -> None:
        """This entry gets a turn too."""
        self._push(entry, iter(()))

    def _push(self, entry: Entry, rest: Iterator[Entry]) -> None:
        is_urgent = entry.tier < Tier.FIRST
        heap = self._urgent if is_urgent else self._heads.setdefault(entry.request.owner, [])
        heapq.heappush(heap, (entry, rest))

    def _next(self) -> _Head | None:
        if self._urgent:
            return heapq.heappop(self._urgent)
        if (senior := self._senior) is not None:
            self._senior = None
            return senior
        if not self._heads:
            return None
        rank, heads = self._standings.present_rank, self._heads
        owner = min(heads, key=lambda each: (rank(each), heads[each][0][0]))
        head = heapq.heappop(heads[owner])
        if not heads[owner]:
            del heads[owner]
        return head


def _is_senior(entry: Entry, now_us: int) -> bool:
    wait_us = GANG_SENIOR_US if entry.shape.members > 1 else SENIOR_US
    return entry.tier is Tier.FIRST and now_us - entry.submitted_at_us >= wait_us
