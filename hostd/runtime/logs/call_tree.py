"""The calls whose lines make up the log of one run: a call, and all calls nested in it."""

from __future__ import annotations

from collections.abc import Iterable


class CallTree:
    """The ids of a run's calls. While a log store watches the tree, it adds the calls that begin.

    Looking up the earlier calls takes a while, and others may begin and end meanwhile. So the tree
    is watched first, and keeps those beginnings until ``complete`` tells it the earlier calls.
    """

    def __init__(self) -> None:
        self.ids: set[str] = set()
        self.hidden: set[str] = set()
        """The reader may not see the lines of these calls. Calls below them still join the tree."""
        self._undecided: list[tuple[str, str]] | None = []

    def note_nested(self, call_id: str, parent_id: str) -> None:
        """Add a call that begins, if the call that has made it belongs to the tree."""
        if self._undecided is not None:
            self._undecided.append((call_id, parent_id))
        elif parent_id in self.ids:
            self.ids.add(call_id)

    def complete(self, call_ids: Iterable[str]) -> None:
        """Add the calls that were looked up, and those that they have made since the watch."""
        self.ids.update(call_ids)
        undecided, self._undecided = self._undecided or [], None
        for call_id, parent_id in undecided:
            self.note_nested(call_id, parent_id)

    def visible(self) -> frozenset[str]:
        """Return the calls whose lines are to be read."""
        return frozenset(self.ids - self.hidden)
