"""What members tell each other, and the entries of the log. Field order is the wire format."""

from __future__ import annotations

from enum import IntEnum

import msgspec


class Kind(IntEnum):
    """What an entry of the log is."""

    COMMAND = 0
    EMPTY = 1
    """The first entry of each leader: with it, everything before it is decided."""
    MEMBERSHIP = 2


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """One entry of the log; its index is its place."""

    term: int
    data: bytes = b""
    kind: Kind = Kind.COMMAND
    proposal: int = 0
    """Chosen by the proposer, who finds its command by it; 0: nobody waits."""


class VoteRequest(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Will you vote for me in this term?"""

    term: int
    last_index: int
    last_term: int
    is_trial: bool = False
    """Pre-vote: would you? Nobody's term changes by it."""
    is_transfer: bool = False
    """The leader itself asked for this election, so do not protect it."""


class VoteAnswer(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A vote, or none; then with the term of who refuses."""

    term: int
    is_granted: bool
    is_trial: bool = False


class Append(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Entries that follow (previous_index, previous_term). Without entries: a heartbeat."""

    term: int
    previous_index: int
    previous_term: int
    entries: tuple[Entry, ...]
    commit: int
    round: int
    """Grows with each heartbeat; its echo proves that the leader led after it asked."""


class AppendAnswer(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """How far the logs agree."""

    term: int
    round: int
    match: int
    """Everything up to here equals the leader's log and is on the disk. -1: it did not fit."""
    rejected: int = 0
    """If it did not fit: the previous_index that was refused …"""
    hint_index: int = 0
    """… and the last entry whose term is not above the one asked for, with its term."""
    hint_term: int = 0


class TakeOver(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Start an election at once: the leader wants you in its place."""

    term: int


class Busy(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """The sender waits for its disk. This only delays elections, and promises nothing."""

    term: int
    """It may not be saved yet, so nobody adopts it."""
    stalled_s: float
    is_leader: bool
    is_voting: bool
    """It has voted in an election that is still open, perhaps for itself."""


Message = VoteRequest | VoteAnswer | Append | AppendAnswer | TakeOver | Busy
