"""The inputs of one function that wait for a container, in the order they will run.

Oldest first; but inputs of nested calls go before all others, the deepest first. A container waits
for each of them, and running the deepest first keeps the number of such containers small: a
recursion is worked off like a stack, not level by level.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator
from itertools import chain

from hostd.functions.calls import Call, Input, InputPhase


class Line:
    """Waiting inputs. Everything is O(1) for calls that are not nested."""

    __slots__ = ("_by_depth", "_flat", "absent", "count", "nested")

    def __init__(self) -> None:
        self._flat: deque[Input] = deque()
        """Inputs of calls made by clients; those that are not QUEUED any more are skipped."""
        self._by_depth: dict[int, deque[Input]] = {}
        """The same for nested calls."""
        self.absent: dict[Input, str] = {}
        """Inputs that wait for a silent host and not in the line, with their containers there."""
        self.count = 0
        self.nested = 0
        """How many of them belong to nested calls."""

    def append(self, entry: Input) -> None:
        """Put an input at the end."""
        if entry.call.depth:
            self._lane(entry).append(entry)
            return
        entry.phase = InputPhase.QUEUED
        self.count += 1
        self._flat.append(entry)

    def append_first(self, entry: Input) -> None:
        """Put an input back at the front: it waited its time already."""
        self._lane(entry).appendleft(entry)

    def _lane(self, entry: Input) -> deque[Input]:
        entry.phase = InputPhase.QUEUED
        self.count += 1
        depth = entry.call.depth
        if not depth:
            return self._flat
        self.nested += 1
        return self._by_depth.setdefault(depth, deque())

    def deepen(self, calls: Collection[Call], depth: int) -> None:
        """Let the waiting inputs of these calls go where those of calls at this depth go."""
        moved = [entry for entry in self if entry.call in calls]
        for lane in (self._flat, *self._by_depth.values()):
            kept = [entry for entry in lane if entry.call not in calls]
            lane.clear()
            lane.extend(kept)
        for entry in moved:
            self.count -= 1
            self.nested -= entry.call.depth > 0
        for call in calls:
            call.depth = depth
        for entry in moved:
            self.append(entry)

    def take(self) -> Input:
        """Remove the first input; there must be one."""
        assert self.count > 0
        self.count -= 1
        if not self.nested:
            while (entry := self._flat.popleft()).phase is not InputPhase.QUEUED:
                pass
            return entry
        self.nested -= 1
        while True:
            depth = max(self._by_depth)
            lane = self._by_depth[depth]
            while lane:
                if (entry := lane.popleft()).phase is InputPhase.QUEUED:
                    return entry
            del self._by_depth[depth]

    def remove(self, entry: Input) -> None:
        """Take out an input that waits, wherever it is."""
        depth = entry.call.depth
        (self._by_depth[depth] if depth else self._flat).remove(entry)
        self.count -= 1
        self.nested -= depth > 0

    def drop(self, entry: Input) -> None:
        """Note that a waiting input is not to run."""
        assert entry.phase is InputPhase.QUEUED, entry.phase
        entry.phase = InputPhase.DROPPED
        self.count -= 1
        if entry.call.depth:
            self.nested -= 1
        if not self.count:
            self._flat.clear()
            self._by_depth.clear()

    def __iter__(self) -> Iterator[Input]:
        """The inputs in their order."""
        lanes = (self._by_depth[depth] for depth in sorted(self._by_depth, reverse=True))
        entries = chain(chain.from_iterable(lanes), self._flat)
        return (entry for entry in entries if entry.phase is InputPhase.QUEUED)

    def check(self) -> None:
        """Assert that the counts are right."""
        waiting = list(self)
        assert self.count == len(waiting), self.count
        assert self.nested == sum(entry.call.depth > 0 for entry in waiting), self.nested
