"""Commands and reads of one member, carried to whoever leads; each command happens once.

A command is sent to the leader of one term and carries that term: only this leader can append it,
as an entry of this term. When the first entry of a later term is applied here, every entry of the
earlier one has been. A command that was not among them never will be, and is sent to the new
leader. So callers do not notice a change of leader, and nothing happens twice.

Within a term, messages are numbered and repeated until the leader has taken them (go-back-N).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

import msgspec

from hostd.store.raft.core import Raft, Role
from hostd.store.raft.messages import Entry, Kind

RESEND_TICKS = 4
FORWARD_BYTES = 2**20


class Forward(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """Commands for the leader of this term."""

    term: int
    stream: int
    """Which process of the sender: later ones are greater."""
    number: int
    """Counts from 1 in each stream and term."""
    commands: tuple[tuple[bytes, int], ...]


class ForwardAnswer(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """The leader has appended the messages up to this number."""

    term: int
    stream: int
    number: int


class ReadRequest(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """Which index must be applied before a read is not stale?"""

    token: int


class ReadAnswer(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """This one."""

    token: int
    index: int


Request = Forward | ForwardAnswer | ReadRequest | ReadAnswer


class Requests:
    """What this member wants of the leader, and as the leader, what others want of it."""

    def __init__(self, core: Raft, *, stream: int) -> None:
        """Begin with nothing.

        Args:
            core: our member.
            stream: greater than that of any earlier process of this member.
        """
        self._core = core
        self._stream = stream
        self._queue: dict[int, bytes] = {}
        self._sent: dict[int, tuple[int, bytes]] = {}  # proposal: (term, command)
        self._term = 0
        self._number = 0
        self._unanswered: deque[Forward] = deque()
        self._silent_ticks = 0
        self._reads: dict[int, int] = {}  # token: ticks since it was asked
        self._taken: dict[str, tuple[int, int]] = {}  # as leader: (stream, number) per member
        self._taken_term = 0
        self._remote_reads: dict[int, tuple[str, int]] = {}
        self._remote_count = 0
        self._confirmed: list[tuple[int, int]] = []
        self._outbox: list[tuple[str, Request]] = []

    # --- of this member ---------------------------------------------------------------------------

    def propose(self, proposal: int, command: bytes) -> None:
        """Bring a command into the log; look for ``proposal`` among the applied entries."""
        self._queue[proposal] = command

    def withdraw(self, proposal: int) -> bool:
        """Forget a command; False if it may have happened already or may still happen."""
        self._sent.pop(proposal, None)
        return self._queue.pop(proposal, None) is not None

    def read(self, token: int) -> None:
        """Ask for a read index; ``confirmed`` brings it. Tokens are positive."""
        self._reads[token] = RESEND_TICKS

    def applied(self, entries: Iterable[Entry]) -> None:
        """These were applied here, in order."""
        for entry in entries:
            if entry.kind == Kind.EMPTY and self._sent:
                undone = {
                    proposal: command
                    for proposal, (term, command) in self._sent.items()
                    if term < entry.term
                }
                for proposal in undone:
                    del self._sent[proposal]
                self._queue = undone | self._queue
            elif entry.proposal:
                self._sent.pop(entry.proposal, None)

    def restored(self) -> list[int]:
        """The state was replaced by a copy: proposals that may or may not be in it."""
        unknown, self._sent = list(self._sent), {}
        return unknown

    # --- time and messages ------------------------------------------------------------------------

    @property
    def are_waiting(self) -> bool:
        """Return whether a request of this member may have to be sent again."""
        return bool(self._queue or self._sent or self._unanswered or self._reads)

    def tick(self) -> None:
        """A moment has passed."""
        self._silent_ticks += 1
        for token in self._reads:
            self._reads[token] += 1

    def step(self, sender: str, message: Request) -> None:
        """Take a message of another member."""
        match message:
            case Forward():
                self._on_forward(sender, message)
            case ForwardAnswer():
                if (message.term, message.stream) == (self._term, self._stream):
                    while self._unanswered and self._unanswered[0].number <= message.number:
                        self._unanswered.popleft()
                        self._silent_ticks = 0
            case ReadRequest():
                if self._core.role is Role.LEADER:
                    self._remote_count -= 1
                    self._remote_reads[self._remote_count] = (sender, message.token)
                    self._core.read(self._remote_count)
            case ReadAnswer():
                self._confirm(message.token, message.index)

    def _on_forward(self, sender: str, message: Forward) -> None:
        if message.term != self._core.term or not self._core.accepts:
            return
        if self._taken_term != message.term:
            self._taken_term, self._taken = message.term, {}
        stream, number = self._taken.get(sender, (0, 0))
        if message.stream > stream:
            stream, number = message.stream, 0
        if message.stream < stream or message.number > number + 1:
            return
        if message.number == number + 1:
            self._core.propose(message.commands)
            self._taken[sender] = (stream, message.number)
        self._outbox.append((sender, ForwardAnswer(message.term, stream, message.number)))

    def _confirm(self, token: int, index: int) -> None:
        if self._reads.pop(token, None) is not None:
            self._confirmed.append((token, index))

    # --- results ----------------------------------------------------------------------------------

    def confirmed(self, reads: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
        """Take the core's confirmed reads; (token, index) of those that this member asked for."""
        for token, index in reads:
            if token < 0:
                sender, remote = self._remote_reads.pop(token, ("", 0))
                if sender:
                    self._outbox.append((sender, ReadAnswer(remote, index)))
            else:
                self._confirm(token, index)
        found, self._confirmed = self._confirmed, []
        return found

    def flush(self) -> list[tuple[str, Request]]:
        """Hand over what waits; messages to send. Before each ``ready`` of the core."""
        core = self._core
        if core.role is not Role.LEADER:
            self._remote_reads.clear()
        if self._term != core.term:
            self._term, self._number = core.term, 0
            self._unanswered.clear()
        if core.accepts:
            if self._queue:
                core.propose([(command, proposal) for proposal, command in self._queue.items()])
                self._all_sent()
        elif core.leader and core.leader != core.member:
            self._forward(core.leader)
        self._ask_reads()
        messages, self._outbox = self._outbox, []
        return messages

    def _all_sent(self) -> None:
        for proposal, command in self._queue.items():
            self._sent[proposal] = (self._term, command)
        self._queue = {}

    def _forward(self, leader: str) -> None:
        if self._unanswered and self._silent_ticks >= RESEND_TICKS:
            self._silent_ticks = 0
            self._outbox += [(leader, message) for message in self._unanswered]
        if not self._queue:
            return
        if not self._unanswered:
            self._silent_ticks = 0
        size, part = 0, []
        for proposal, command in self._queue.items():
            part.append((command, proposal))
            size += len(command)
            if size >= FORWARD_BYTES:
                self._send(leader, part)
                size, part = 0, []
        if part:
            self._send(leader, part)
        self._all_sent()

    def _send(self, leader: str, commands: list[tuple[bytes, int]]) -> None:
        self._number += 1
        message = Forward(self._term, self._stream, self._number, tuple(commands))
        self._unanswered.append(message)
        self._outbox.append((leader, message))

    def _ask_reads(self) -> None:
        due = [token for token, ticks in self._reads.items() if ticks >= RESEND_TICKS]
        for token in due:
            if self._core.role is Role.LEADER:
                self._core.read(token)
            elif self._core.leader:
                self._outbox.append((self._core.leader, ReadRequest(token)))
            else:
                continue
            self._reads[token] = 0
