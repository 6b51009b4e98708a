"""The one queue of allocation requests, in the order in which they are served."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from hostd.scheduler.request import AllocationRequest, Shape, Tier


class Entry(NamedTuple):
    """A request in the queue. Entries sort in the order of service."""

    tier: Tier
    submitted_at_us: int
    number: int
    """Unique, by arrival: decides between requests of the same age."""
    request: AllocationRequest
    shape: Shape

    @classmethod
    def of(cls, request: AllocationRequest, number: int) -> Entry:
        """The entry of a request that arrived with this number."""
        return cls(request.tier, request.submitted_at_us, number, request, request.shape)


class Queue:
    """Waiting requests, also by shape: a pass need not look behind the first that must wait."""

    def __init__(self) -> None:
        self._entries: dict[str, Entry] = {}
        self._order: list[Entry] = []
        self._by_shape: dict[Shape, list[Entry]] = {}
        self._arrivals = 0

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[AllocationRequest]:
        return (entry.request for entry in self._order)

    @property
    def by_shape(self) -> Mapping[Shape, Sequence[Entry]]:
        """The entries of each shape, in order; none of the lists is empty."""
        return self._by_shape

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
        insort(self._order, entry)
        insort(self._by_shape.setdefault(entry.shape, []), entry)

    def remove(self, request_id: str) -> None:
        """Take a request out; nothing if it does not wait."""
        entry = self._entries.pop(request_id, None)
        if entry is None:
            return
        alike = self._by_shape[entry.shape]
        del self._order[bisect_left(self._order, entry)]
        del alike[bisect_left(alike, entry)]
        if not alike:
            del self._by_shape[entry.shape]

    def place(self, request_id: str) -> int:
        """Of a waiting request among all of them, counted from 1."""
        return bisect_left(self._order, self._entries[request_id]) + 1

    def check(self) -> None:
        """Assert that the indexes agree."""
        assert self._order == sorted(self._entries.values())
        assert self._order == sorted(each for alike in self._by_shape.values() for each in alike)
        for shape, alike in self._by_shape.items():
            assert alike == [each for each in self._order if each.shape == shape], shape
