"""What a leader knows of one other member: how far its log agrees, and what is on the way."""

from __future__ import annotations

from collections import deque
from enum import StrEnum

from hostd.store.raft.messages import AppendAnswer

IN_FLIGHT_MAX = 32
"""Unanswered messages with entries, per member."""


class Flow(StrEnum):
    """How a member is served."""

    PROBE = "probe"
    """One message at a time, until it is known where the logs meet."""
    STREAM = "stream"
    """Entries are sent as they come; they are taken to arrive."""
    SNAPSHOT = "snapshot"
    """A copy of the state is on its way; heartbeats only."""


class Progress:
    """Replication to one member."""

    def __init__(self, *, next_index: int) -> None:
        self.flow = Flow.PROBE
        self.match = 0
        self.next = next_index
        self.round = 0
        """Last heartbeat that it answered."""
        self.commit_told = 0
        self.snapshot_index = 0
        """The log behind this must stay while a snapshot travels; 0: none does."""
        self.is_heard = True
        """It answered since the last check of the quorum."""
        self.is_waiting = False
        """A probe is unanswered. Heartbeats repeat its question, but not its entries."""
        self._in_flight: deque[int] = deque()

    @property
    def may_send(self) -> bool:
        """Whether entries may be sent now."""
        match self.flow:
            case Flow.PROBE:
                return not self.is_waiting
            case Flow.STREAM:
                return len(self._in_flight) < IN_FLIGHT_MAX
            case Flow.SNAPSHOT:
                return False

    def sent(self, count: int) -> None:
        """Entries from ``next`` on were sent."""
        if self.flow is Flow.PROBE:
            self.is_waiting = True
        elif count:
            self.next += count
            self._in_flight.append(self.next - 1)

    def matched(self, match: int, *, log_first: int) -> None:
        """Its log agrees with ours up to here and is on its disk."""
        while self._in_flight and self._in_flight[0] <= match:
            self._in_flight.popleft()
        if match < self.match:
            return
        self.match = match
        self.next = max(self.next, match + 1)
        if self.flow is Flow.SNAPSHOT and match + 1 < log_first:
            return
        if self.flow is not Flow.STREAM and match + 1 >= log_first:
            self.flow, self.next, self.snapshot_index = Flow.STREAM, match + 1, 0
            self._in_flight.clear()
        self.is_waiting = False

    def refused(self, answer: AppendAnswer, *, next_index: int) -> None:
        """Its log does not have what our message built on; go back to ``next_index``."""
        if answer.rejected <= self.match or self.flow is Flow.SNAPSHOT:
            return  # An old answer.
        if self.flow is Flow.PROBE and answer.rejected != self.next - 1:
            return
        self.probe(next_index=max(self.match + 1, min(answer.rejected, next_index)))

    def probe(self, *, next_index: int) -> None:
        """Look for the place where the logs meet, from here."""
        self.flow, self.next, self.snapshot_index = Flow.PROBE, next_index, 0
        self.is_waiting = False
        self._in_flight.clear()

    def send_snapshot(self) -> None:
        """It needs what the log no longer has."""
        self.flow, self.snapshot_index = Flow.SNAPSHOT, 0
        self._in_flight.clear()
