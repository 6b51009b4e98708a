"""The one queue of allocation requests, and the order in which they are served.

Nested requests, heirs and urgent ones come first, then one request that has waited very long, then
the owners by their standing, then scavengers. An owner's own go by tier, priority and age.
"""

from __future__ import annotations

import heapq
import math
from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from hostd.scheduler.durations import Durations
from hostd.scheduler.fair_share import Standings
from hostd.scheduler.request import AllocationRequest, Shape, Tier
from hostd.scheduler.resources import Amounts, Kind, add_to

DAY_US: Final = 86_400 * 1_000_000
HOUR_US: Final = DAY_US // 24
GANG_SENIOR_US: Final = 12 * HOUR_US
SENIOR_US: Final = 7 * DAY_US
"""A request that has waited so long goes before all owners: by standing alone, the reservation
could move on to others for ever. A gang, whose room takes longest to gather, does so earlier."""
GANG_OVERDUE_US: Final = 14 * DAY_US
"""From this age on, a senior gang is no longer passed by smaller or shorter ones."""
GANG_SHORTEST_US, GANG_LONGEST_US = HOUR_US, 30 * DAY_US
"""The range within which a gang's expected duration decides its rank among senior gangs."""


class Entry(NamedTuple):
    """A request in the queue. The entries of one owner sort in the order of service."""

    tier: Tier
    demerit: int
    """Its priority, negated."""
    submitted_at_us: int
    number: int
    """Unique, by arrival: decides between requests of the same age."""
    request: AllocationRequest
    shape: Shape
    likeness: tuple[str, ...]

    @classmethod
    def of(cls, request: AllocationRequest, number: int) -> Entry:
        """The entry of a request that arrived with this number."""
        order = request.tier, -request.priority, request.submitted_at_us, number
        return cls(*order, request, request.shape, request.likeness)

    @property
    def age(self) -> tuple[int, int]:
        """What decides between owners who stand alike: priority passes nobody else."""
        return self.submitted_at_us, self.number


class Tally:
    """The sums of what each owner's waiting requests ask for. Their queue keeps them current."""

    def __init__(self, basis: object, asked: Callable[[Entry], Amounts | None]) -> None:
        self.basis = basis
        self.amounts: dict[str, dict[Kind, float]] = {}
        self.copies: Counter[str] = Counter()
        self._asked = asked

    def count(self, entry: Entry, times: int) -> None:
        """Add a request, or take it away."""
        if (asked := self._asked(entry)) is None:
            return
        owner, copies = entry.request.owner, entry.request.copies * times
        add_to(self.amounts.setdefault(owner, {}), asked, copies)
        self.copies[owner] += copies
        if not self.copies[owner]:
            del self.copies[owner], self.amounts[owner]


class Queue:
    """Waiting requests by owner and shape: a pass need not look behind one that must wait."""

    def __init__(self) -> None:
        self._entries: dict[str, Entry] = {}
        self._lines: dict[tuple[str, Shape], list[Entry]] = {}
        self._of_owners: dict[str, list[Entry]] = {}
        self._tallies: dict[str, Tally] = {}
        self._whole: Queue | None = None
        """The queue of which this one is an excerpt."""
        self._arrivals = 0
        self.served_at_us: dict[tuple[str, Shape], int] = {}
        """When a line last had a start: one that moves is not starved, however old its rest is."""
        self.senior_at_us: dict[str, int] = {}
        """When an owner last had a start as the senior: a backlog of many shapes gets one a day."""

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[AllocationRequest]:
        """In no particular order."""
        return (entry.request for entry in self._entries.values())

    @property
    def lines(self) -> Mapping[tuple[str, Shape], Sequence[Entry]]:
        """The entries of each owner and shape, in their order; none of the lists is empty."""
        return self._lines

    def get(self, request_id: str) -> AllocationRequest | None:
        """The request with this id, if it waits."""
        entry = self._entries.get(request_id)
        return None if entry is None else entry.request

    def has_owner(self, owner: str) -> bool:
        """Return whether any request of an owner waits."""
        return owner in (self._whole or self)._of_owners

    def tally(self, name: str, basis: object, asked: Callable[[Entry], Amounts | None]) -> Tally:
        """Return sums by owner. All requests are read only if the basis has changed.

        Args:
            name: tells the sums apart that a queue keeps.
            basis: all on which the answers of ``asked`` depend.
            asked: what one copy of a request counts as, or None if it does not count.
        """
        if self._whole is not None:
            return self._whole.tally(name, basis, asked)
        if name not in self._tallies or self._tallies[name].basis != basis:
            self._tallies[name] = Tally(basis, asked)
            for entry in self._entries.values():
                self._tallies[name].count(entry, 1)
        return self._tallies[name]

    def rough_place(self, request_id: str) -> int:
        """Return a request's place, from 1, as if the owners took equal turns."""
        entry = self._entries[request_id]
        turns = bisect_left(self._of_owners[entry.request.owner], entry) + 1
        return sum(min(len(own), turns) for own in self._of_owners.values())

    def put(self, request: AllocationRequest) -> None:
        """Add a request, or replace the one with its id."""
        earlier = self._entries.get(request.id)
        self._arrivals += 1
        entry = Entry.of(request, self._arrivals if earlier is None else earlier.number)
        key = request.owner, entry.shape
        served_at_us = self.served_at_us.get(key)
        self.remove(request.id)
        self._insert(entry, served_at_us)

    def _insert(self, entry: Entry, served_at_us: int | None) -> None:
        key = entry.request.owner, entry.shape
        self._entries[entry.request.id] = entry
        insort(self._lines.setdefault(key, []), entry)
        insort(self._of_owners.setdefault(entry.request.owner, []), entry)
        for tally in self._tallies.values():
            tally.count(entry, 1)
        if served_at_us is not None:
            self.served_at_us[key] = served_at_us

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
            self.served_at_us.pop(key, None)
        own = self._of_owners[entry.request.owner]
        del own[bisect_left(own, entry)]
        if not own:
            del self._of_owners[entry.request.owner]
        for tally in self._tallies.values():
            tally.count(entry, -1)

    def serve(self, request_id: str, *, now_us: int) -> bool:
        """One copy of a request starts; whether more of it wait."""
        entry = self._entries[request_id]
        if entry.shape.members == 1 and _is_senior(entry, self, now_us):
            self.senior_at_us[entry.request.owner] = now_us
        self.served_at_us[entry.request.owner, entry.shape] = now_us
        if (remainder := entry.request.after_start()) is None:
            self.remove(request_id)
        else:
            self.put(remainder)
        return remainder is not None

    def copy(self) -> Queue:
        """One that changes by itself."""
        other = Queue()
        other._entries, other._arrivals = dict(self._entries), self._arrivals
        other._lines = {key: list(line) for key, line in self._lines.items()}
        other._of_owners = {owner: list(own) for owner, own in self._of_owners.items()}
        other.served_at_us, other.senior_at_us = dict(self.served_at_us), dict(self.senior_at_us)
        return other

    def excerpt(self, request_ids: Iterable[str]) -> Queue:
        """Return a queue of a few requests, in which the shares are those of the whole queue."""
        other = Queue()
        other._whole, other.senior_at_us = self, self.senior_at_us
        for entry in filter(None, map(self._entries.get, dict.fromkeys(request_ids))):
            other._insert(entry, self.served_at_us.get((entry.request.owner, entry.shape)))
        return other

    def in_order(
        self,
        standings: Standings,
        cost: Callable[[Shape], float],
        durations: Durations,
        *,
        now_us: int,
    ) -> Iterator[AllocationRequest]:
        """All requests, in the order in which they would start if each fitted in its turn."""
        turns = Turns(self, standings, cost, durations, now_us=now_us)
        for entry in turns:
            shape, is_scavenger = entry.shape, entry.shape.work_class == "scavenger"
            standings.add(
                entry.request.owner, cost(shape) * shape.members, is_scavenger=is_scavenger
            )
            turns.go_on()
            yield entry.request

    def check(self) -> None:
        """Assert that the indexes agree."""
        lined = [each for line in self._lines.values() for each in line]
        assert sorted(lined) == sorted(self._entries.values())
        for owner, own in self._of_owners.items():
            assert own == sorted(each for each in lined if each.request.owner == owner), owner
        for key, line in self._lines.items():
            assert line == sorted(line), key
            assert {(each.request.owner, each.shape) for each in line} == {key}


_Head = tuple[Entry, Iterator[Entry]]


class Turns:
    """Yields the entry whose turn it is. Standings may change between two turns.

    The rest of a line follows only if ``go_on`` is called.
    """

    def __init__(
        self,
        queue: Queue,
        standings: Standings,
        cost: Callable[[Shape], float],
        durations: Durations,
        *,
        now_us: int,
    ) -> None:
        """``cost`` is that of one container; with ``durations`` it ranks the senior gangs."""
        self._standings = standings
        self._heads: dict[str, list[_Head]] = {}
        """Of each owner, a heap."""
        self._scavengers: dict[str, list[_Head]] = {}
        self._urgent: list[_Head] = []
        self._rest: Iterator[Entry] = iter(())
        heads = [(next(rest), rest) for rest in map(iter, queue.lines.values())]
        overdue = [head for head in heads if _is_senior(head[0], queue, now_us)]
        self._senior = min(
            overdue, key=lambda head: _senior_rank(head[0], cost, durations, now_us), default=None
        )
        for head in heads:
            if head is not self._senior:
                self._push(*head)

    def __iter__(self) -> Iterator[Entry]:
        while (head := self._next()) is not None:
            entry, self._rest = head
            yield entry

    def go_on(self, wanted: Callable[[Entry], bool] | None = None) -> None:
        """The next of the last entry's line, or the next that is wanted, gets a turn too."""
        if (following := next(filter(wanted, self._rest), None)) is not None:
            self._push(following, self._rest)

    def add(self, entry: Entry) -> None:
        """This entry gets a turn too."""
        self._push(entry, iter(()))

    def demote(self, entry: Entry) -> None:
        """The nested entry that came last, and the rest of its line, wait for their owner's turn.

        They keep their shape, under which their reasons are found.
        """

        def demoted(each: Entry) -> Entry:
            return each._replace(tier=Tier.FIRST, request=replace(each.request, tier=Tier.FIRST))

        self._push(demoted(entry), map(demoted, self._rest))

    def _push(self, entry: Entry, rest: Iterator[Entry]) -> None:
        work_class = entry.shape.work_class
        if entry.tier < Tier.FIRST or work_class == "urgent":
            heap = self._urgent
        else:
            heaps = self._scavengers if work_class == "scavenger" else self._heads
            heap = heaps.setdefault(entry.request.owner, [])
        heapq.heappush(heap, (entry, rest))

    def _next(self) -> _Head | None:
        if self._urgent:
            return heapq.heappop(self._urgent)
        if (senior := self._senior) is not None:
            self._senior = None
            return senior
        rank, counts = self._standings.present_rank, self._standings.scavengers
        if heads := self._heads:
            owner = min(heads, key=lambda each: (rank(each), heads[each][0][0].age))
        elif heads := self._scavengers:
            owner = min(heads, key=lambda each: (counts[each], heads[each][0][0].age))
        else:
            return None
        head = heapq.heappop(heads[owner])
        if not heads[owner]:
            del heads[owner]
        return head


def _senior_rank(
    entry: Entry, cost: Callable[[Shape], float], durations: Durations, now_us: int
) -> tuple[float, tuple[int, int]]:
    """Order the requests that have waited very long; the least goes first.

    Only the first has a reservation, so the others wait until it has gathered its hosts, and often
    until it has ended. Gangs therefore go by their wait in relation to their size and duration, as
    in Brinch Hansen's "highest response ratio next". The duration counts by its square root, since
    it is a rough estimate. Other work of the same size says too little about it to be used here.
    """
    waited_us, shape = now_us - entry.submitted_at_us, entry.shape
    if shape.members == 1 or waited_us >= GANG_OVERDUE_US:
        return 0, entry.age
    estimate_us = durations.estimate_us(entry.likeness[:-1], entry.request.stay_us)
    duration_us = min(max(estimate_us, GANG_SHORTEST_US), GANG_LONGEST_US)
    return cost(shape) * shape.members * math.sqrt(duration_us) / waited_us, entry.age


def _is_senior(entry: Entry, queue: Queue, now_us: int) -> bool:
    shape, waited_us = entry.shape, now_us - entry.submitted_at_us
    if waited_us < GANG_SENIOR_US or entry.tier is not Tier.FIRST:
        return False
    if shape.work_class in ("scavenger", "urgent"):
        return False
    if shape.members > 1:
        return True
    owner = entry.request.owner
    is_starved = min(waited_us, now_us - queue.served_at_us.get((owner, shape), 0)) >= SENIOR_US
    return is_starved and now_us - queue.senior_at_us.get(owner, 0) >= DAY_US
