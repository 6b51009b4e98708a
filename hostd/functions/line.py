"""The inputs of one function that wait for a container, in the order they will run.

Calls take turns, one input each, so a large map does not keep a later call waiting until its end.
The inputs of one call run oldest first. Each request to a served model is a call, so there people
take turns instead.

Inputs of nested calls go before all others, the deepest first. A container waits for each of them,
and running the deepest first keeps the number of such containers small: a recursion is worked off
like a stack, not level by level.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Iterable, Iterator

from hostd.functions.calls import Call, Input, InputPhase

_Turns = OrderedDict[Call | str, deque[Input]]
"""The waiting inputs of each call or person. The first has the next turn."""


class Line:
    """Waiting inputs. Adding and taking one is O(1) for calls that are not nested."""

    __slots__ = ("_by_depth", "absent", "count", "nested")

    def __init__(self) -> None:
        self._by_depth: dict[int, _Turns] = {0: OrderedDict()}
        """Clients' calls have depth 0. Inputs that are not QUEUED any more are skipped."""
        self.absent: dict[Input, str] = {}
        """Inputs that wait for a silent host and not in the line, with their containers there."""
        self.count = 0
        self.nested = 0
        """How many of them belong to nested calls."""

    def append(self, entry: Input) -> None:
        """Put an input behind the others of its call."""
        self._lane(entry).append(entry)

    def append_first(self, entry: Input) -> None:
        """Put an input back at the front: it waited its time already."""
        call = entry.call
        self._lane(entry).appendleft(entry)
        self._by_depth[call.depth].move_to_end(call.person or call, last=False)

    def _lane(self, entry: Input) -> deque[Input]:
        """Count an input as waiting, and return the waiting inputs of its call."""
        entry.phase = InputPhase.QUEUED
        self.count += 1
        call = entry.call
        if call.depth:
            self.nested += 1
            self._by_depth.setdefault(call.depth, OrderedDict())
        turns = self._by_depth[call.depth]
        if (lane := turns.get(call.person or call)) is None:
            lane = turns[call.person or call] = deque()
        return lane

    def count_of(self, person: str) -> int:
        """Return how many requests of a person wait."""
        return len(self._by_depth[0].get(person, ()))

    def deepen(self, calls: Collection[Call], depth: int) -> None:
        """Let the waiting inputs of these calls go where those of calls at this depth go."""
        moved = [entry for entry in self if entry.call in calls]
        for entry in moved:
            self.count -= 1
            self.nested -= entry.call.depth > 0
        for call in calls:
            if call.depth in self._by_depth:
                self._by_depth[call.depth].pop(call, None)
            call.depth = depth
        for entry in moved:
            self.append(entry)

    def take(self) -> Input:
        """Remove the first input; there must be one. Its call goes behind the other calls."""
        assert self.count > 0
        while True:
            depth = max(self._by_depth) if self.nested else 0
            turns = self._by_depth[depth]
            while turns:
                key, lane = turns.popitem(last=False)
                while lane:
                    if (entry := lane.popleft()).phase is InputPhase.QUEUED:
                        if lane:
                            turns[key] = lane
                        self.count -= 1
                        self.nested -= depth > 0
                        return entry
            assert depth > 0, self.count
            del self._by_depth[depth]

    def take_of(self, is_wanted: Callable[[Call], bool]) -> Input | None:
        """Remove the first input of those calls that are wanted, if they have one. O(calls)."""
        for depth in sorted(self._by_depth, reverse=True):
            turns = self._by_depth[depth]
            for key, lane in turns.items():
                if (entry := next(_waiting(lane), None)) is not None and is_wanted(entry.call):
                    turns.move_to_end(key)
                    self.remove(entry)
                    return entry
        return None

    def remove(self, entry: Input) -> None:
        """Take out an input that waits, wherever it is."""
        call = entry.call
        turns, key = self._by_depth[call.depth], call.person or call
        turns[key].remove(entry)
        if not turns[key]:
            del turns[key]
        self.count -= 1
        self.nested -= call.depth > 0

    def drop(self, entry: Input) -> None:
        """Note that a waiting input is not to run."""
        assert entry.phase is InputPhase.QUEUED, entry.phase
        entry.phase = InputPhase.DROPPED
        if entry.call.person:  # A person's inputs are counted by the length of their lane.
            self.remove(entry)
            return
        self.count -= 1
        if entry.call.depth:
            self.nested -= 1
        if not self.count:
            self._by_depth = {0: OrderedDict()}

    def __iter__(self) -> Iterator[Input]:
        """The inputs in their order. Finding the first does not visit the others."""
        for depth in sorted(self._by_depth, reverse=True):
            lanes: Iterable[Iterator[Input]] = map(_waiting, self._by_depth[depth].values())
            while lanes:
                next_round = []
                for lane in lanes:
                    if (entry := next(lane, None)) is not None:
                        next_round.append(lane)
                        yield entry
                lanes = next_round

    def check(self) -> None:
        """Assert that the counts are right."""
        waiting = list(self)
        assert self.count == len(waiting), self.count
        assert self.nested == sum(entry.call.depth > 0 for entry in waiting), self.nested


def _waiting(lane: deque[Input]) -> Iterator[Input]:
    return (entry for entry in lane if entry.phase is InputPhase.QUEUED)
