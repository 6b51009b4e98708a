"""A member whose two decisions, who leads and what is committed, are etcd's. No I/O.

The rest is Raft's: commands are forwarded to the leader of a term and happen once, the leader knows
how far the others are, and sends a copy of the state to those that ask. Its log holds committed
entries only, and its heartbeats carry none. A *voter* is a member that may lead.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import msgspec

from hostd.store.etcd.keys import Batch, Head, Leader
from hostd.store.raft import (
    Append,
    AppendAnswer,
    Busy,
    Entry,
    Kind,
    Membership,
    Message,
    Raft,
    RefusedError,
    Role,
    TakeOver,
)
from hostd.store.raft.core import ELECTION_TICKS, HEARTBEAT_TICKS
from hostd.store.raft.progress import Flow

WANTS_COPY = -1
"""In place of ``AppendAnswer.match``."""


class Wishes(Protocol):
    """What a member wants of etcd; must hand over and return."""

    def append(self, entries: Sequence[Entry]) -> None:
        """Append these in their term, behind those given before."""
        ...

    def succeed(self, term: int) -> None:
        """The leader of this term asks this member to take its place."""
        ...


class Member(Raft):
    """One member; ``begin`` comes first."""

    def begin(self, wishes: Wishes, *, chain: bytes) -> None:
        """Take up a state whose log ends with this chain."""
        self._wishes = wishes
        self.chain = chain
        self.wants_copy = not self.membership.everyone
        """The log in etcd does not go on from this state."""
        self._given = 0  # as leader: index of the last entry that was handed to etcd
        self._change_at = 0
        self._copied: dict[str, int] = {}  # as leader: the round in which a member got a copy
        self.commit = self.log.last  # What ``recovery.recover`` left in the log comes true.

    # --- what etcd says ---------------------------------------------------------------------------

    def take(self, batches: Sequence[Batch]) -> None:
        """Commit those batches that go on from our log."""
        for batch in batches:
            if (batch.first, batch.before) != (self.log.last + 1, self.chain):
                continue
            self._take_entries(self.log.last, batch.entries)
            self.commit, self.chain, self.wants_copy = self.log.last, batch.after, False
            if self.log.last_term > self.term:
                self._enter(self.log.last_term, "")

    def see(self, head: Head, leader: Leader | None) -> None:
        """Learn who leads, after ``take`` of all that etcd has up to this head."""
        self.wants_copy = head.index > self.log.last
        if leader is None:
            self.resign()
        elif leader.term > self.term:
            self._enter(leader.term, leader.member)
        elif leader.term == self.term and leader.member != self.leader:
            self._follow(leader.member)
            if leader.member == self.member:
                self.role, self._heartbeat_due = Role.LEADER, True
                self._given, self._change_at, self._copied = self.log.last, 0, {}
                self._watch_members()

    def resign(self) -> None:
        """Know no leader."""
        self._follow("")

    # --- in place of Raft's -----------------------------------------------------------------------

    @property
    def is_alone(self) -> bool:
        """Never: each command goes through etcd."""
        return False

    def keep_from(self, applied: int, *, kept: int, kept_max: int) -> int:
        """First index that our own log keeps; others read etcd's."""
        return max(self.log.first, applied - kept + 1)

    def propose(self, entries: Sequence[tuple[bytes, int]]) -> int:
        """As ``Raft.propose``."""
        self._expect_leader()
        return self._give([Entry(self.term, data, Kind.COMMAND, each) for data, each in entries])

    def change(self, previous_index: int, new: Membership) -> int:
        """As ``Raft.change``, but in force only when it is committed."""
        self._expect_leader()
        if previous_index != self.membership_index:
            raise RefusedError(f"the members changed at {self.membership_index} meanwhile")
        if self._change_at > self.commit:
            raise RefusedError("the change before it is not committed yet")
        if problem := self.membership.problem_with(new):
            raise RefusedError(problem)
        self._change_at = self._give([Entry(self.term, msgspec.json.encode(new), Kind.MEMBERSHIP)])
        return self._change_at

    def _give(self, entries: Sequence[Entry]) -> int:
        self._wishes.append(entries)
        self._given += len(entries)
        return self._given - len(entries) + 1

    def campaign(self, *, is_transfer: bool = False) -> None:
        """Nothing: whoever finds the lead free in etcd takes it."""

    def tick(self) -> None:
        """A moment has passed."""
        self._elapsed += 1
        self._heartbeat_due = self._heartbeat_due or self._elapsed % HEARTBEAT_TICKS == 0
        if self._elapsed >= ELECTION_TICKS:
            self._elapsed = 0
            self._age_transfer()

    def step(self, sender: str, message: Message) -> None:
        """Take a message of another member."""
        match message:
            case Append(previous_index=0, entries=()):
                match = WANTS_COPY if self.wants_copy else self.log.last
                self._late.append((sender, AppendAnswer(message.term, message.round, match)))
            case AppendAnswer() if message.term == self.term and sender in self.progress:
                self._note(sender, message)
            case TakeOver():
                self._wishes.succeed(message.term)
            case Busy(is_leader=True) if not self._waits_for(message):
                self._wishes.succeed(message.term)
            case _:
                pass  # Late, or of the embedded engine.

    def _note(self, sender: str, answer: AppendAnswer) -> None:
        progress = self.progress[sender]
        progress.round, progress.match = answer.round, max(answer.match, 0)
        is_new = progress.flow is not Flow.SNAPSHOT and answer.round > self._copied.get(sender, 0)
        if answer.match == WANTS_COPY and is_new:
            progress.send_snapshot()
            self._snapshots.append(sender)
        self._offer_leadership()

    def snapshot_ended(self, member: str, index: int) -> None:
        """As Raft's. Answers that are on their way still ask for a copy."""
        super().snapshot_ended(member, index)
        self._copied[member] = self._round

    def _appends(self) -> list[tuple[str, Message]]:
        if not self._heartbeat_due:
            return []
        self._heartbeat_due = False
        self._round += 1
        return [(member, Append(self.term, 0, 0, (), 0, self._round)) for member in self.progress]

    def _advance_commit(self) -> None:
        """Nothing: see ``take``."""
