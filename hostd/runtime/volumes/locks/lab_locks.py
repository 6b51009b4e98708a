"""Gets a lock from the container that has had it last, wherever that runs.

A member does that itself. A guest has no state and reaches no other host, so it asks the leader.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Literal

import msgspec

from hostd.errors import Error
from hostd.ids import HostId, now_us
from hostd.peer.guest_store import Lab, Request
from hostd.store import Store
from hostd.store.files.volume_locks import LockRow, NoteLockVersion, TakeLock

if TYPE_CHECKING:
    from hostd.peer import Cluster

SERVICE: Final = "volume.lock"
ANSWER_WAIT_S: Final = 30.0
"""A holder's commit may take longer. It goes on, and the question is repeated."""
BARRIER_WAIT_S: Final = 10.0
SILENT_S_MAX: Final = 120.0
"""A holder whose host has been silent for so long loses its locks. If it has written under them and
comes back, the second of the two commits fails."""
DEFER_S: Final = 0.5
"""A container that has given a lock to another one does not take it back for so long."""
LOOK_EVERY_S: Final = 0.002


class LockRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A container wants to lock a path."""

    volume_id: str
    path: bytes
    container_id: str
    title: str
    takes_row: bool
    """Otherwise it only wants what has been written under the lock."""
    version: int
    """It has what was written under the lock up to this version."""
    deferred_turn: int = 0
    """It has just given this turn up."""


class LockQuestion(msgspec.Struct, frozen=True, kw_only=True):
    """Asks a holder's host to commit what has been written under a lock."""

    volume_id: str
    path: bytes
    holder: str
    turn: int
    asker: str
    takes_row: bool


class LockAnswer(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to a question or a request."""

    state: Literal["free", "held", "later"]
    version: int = 0
    """This version has all that was written under a free lock."""
    turn: int = 0
    """The turn that a request has got."""
    why: str = ""
    """What the lock waits for. It is empty if the next try need not wait."""
    has_wal: bool = False
    """The held file is an SQLite database in WAL mode."""


@dataclass(frozen=True)
class LabLocks:
    """Used on the event loop of a host that has the state."""

    store: Store
    cluster: Cluster
    ask_here: Callable[[LockQuestion], Awaitable[LockAnswer]]
    silent_s: Callable[[HostId], float]

    async def obtain(self, request: LockRequest, host_id: HostId | None = None) -> LockAnswer:
        """Try once to get a lock for a container of a host, which is this one by default.

        Raises:
            Error: the lab has no leader.
        """
        if not request.takes_row:  # The state checks the turn only for those that take the row.
            await self._wait_current()
        row = await self._row_for(request)
        version = row.version
        if row.holder not in ("", request.container_id):
            answer = await self._ask_holder(row, request)
            if answer.state != "free":
                await self._wait_current()
                return answer
            version = max(version, answer.version)
        volume_id, container_id = request.volume_id, request.container_id
        if not request.takes_row:
            if version > request.version and await self.store.jobs.attempt(container_id):
                await self.store.propose(
                    NoteLockVersion(
                        at_us=now_us(),
                        volume_id=volume_id,
                        container_id=container_id,
                        version=version,
                    )
                )
            return LockAnswer(state="free", version=version)
        turn = await self.store.propose(
            TakeLock(
                at_us=now_us(),
                volume_id=volume_id,
                path=request.path,
                container_id=container_id,
                host_id=host_id or self.cluster.host_id,
                title=request.title,
                after_turn=row.turn,
                version=version,
                is_news=version > request.version,
            )
        )
        assert isinstance(turn, int), turn
        return LockAnswer(state="free" if turn else "later", version=version, turn=turn)

    async def _row_for(self, request: LockRequest) -> LockRow:
        until_s = time.monotonic() + DEFER_S
        while True:
            row = await self.store.volume_locks.find(request.volume_id, request.path)
            if not row.turn or row.turn != request.deferred_turn or time.monotonic() > until_s:
                return row
            await asyncio.sleep(LOOK_EVERY_S)

    async def _wait_current(self) -> None:
        # Without a leader no lock passes on, so readers go on with what this host knows.
        if len(self.cluster.hosts) > 1 and self.store.cluster.leader:
            with contextlib.suppress(Error):
                await self.store.barrier(timeout_s=BARRIER_WAIT_S)

    async def _ask_holder(self, row: LockRow, request: LockRequest) -> LockAnswer:
        question = LockQuestion(
            volume_id=request.volume_id,
            path=request.path,
            holder=row.holder,
            turn=row.turn,
            asker=request.container_id,
            takes_row=request.takes_row,
        )
        host = self.cluster.hosts.get(row.host_id)
        is_here = row.host_id == self.cluster.host_id
        answer = LockAnswer(state="later", why="has had it last, and its host does not answer")
        if is_here:
            answer = await self.ask_here(question)
        elif (peers := self.cluster.peers) is not None:
            with contextlib.suppress(Error):
                answer = await peers.request(
                    row.host_id, SERVICE, question, LockAnswer, timeout_s=ANSWER_WAIT_S
                )
        newest = await self.store.volumes.latest(request.volume_id)
        if answer.state != "free" and (
            (not is_here and (host is None or self.silent_s(row.host_id) > SILENT_S_MAX))
            or await self.store.fences.is_given_up(row.holder)
        ):
            return LockAnswer(state="free", version=newest.version if newest else 0)
        if answer.version > (newest.version if newest else 0):
            await self.store.barrier()
            newest = await self.store.volumes.latest(request.volume_id)
        return msgspec.structs.replace(
            answer,
            version=min(answer.version, newest.version if newest else 0),  # A guest is not trusted.
            why=answer.why and f"{row.title} {answer.why[:300]}",
        )


async def ask_leader(lab: Lab, request: LockRequest) -> LockAnswer:
    """Do on a guest what ``LabLocks.obtain`` does on a member."""
    question = Request("lock", msgspec.json.encode(request).decode())
    answer: LockAnswer = await lab.ask(question, LockAnswer)
    return answer
