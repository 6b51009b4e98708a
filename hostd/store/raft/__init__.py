"""Raft without I/O: messages, ticks and proposals in, ``Ready`` out.

After Ongaro, "Consensus: bridging theory and practice" (2014), with pre-vote (9.6), check-quorum
(6.2), read-index (6.4), leadership transfer (3.10), learners and changes of one voter at a time
(4.1, with the correction of 2015: none before an entry of the leader's own term is committed).

Nothing here knows sockets, files, clocks or chance: the caller owns all of them, which is why whole
clusters run in tests/sim under virtual time. The order that the caller must keep is in ``Ready``.
"""

from hostd.store.raft.core import Raft, Ready, RefusedError, Role
from hostd.store.raft.log import Log, Source
from hostd.store.raft.membership import Membership
from hostd.store.raft.messages import (
    Append,
    AppendAnswer,
    Busy,
    Entry,
    Kind,
    Message,
    TakeOver,
    VoteAnswer,
    VoteRequest,
)

__all__ = [
    "Append",
    "AppendAnswer",
    "Busy",
    "Entry",
    "Kind",
    "Log",
    "Membership",
    "Message",
    "Raft",
    "Ready",
    "RefusedError",
    "Role",
    "Source",
    "TakeOver",
    "VoteAnswer",
    "VoteRequest",
]
