"""Knows which commits of ended work this host still owes, and answers other hosts about them.

Only a writer's host knows that its processes have ended. A running function owes nothing, because
its answers wait for their commits.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from hostd.ids import HostId

if TYPE_CHECKING:
    from hostd.peer import Peers
    from hostd.runtime.allocation import Allocation, Allocations
    from hostd.runtime.attachments import Attachments
    from hostd.runtime.saving.pending import PendingSaves
    from hostd.runtime.volumes.attached_volume import AttachedVolume

SERVICE: Final = "volume.commits"
LOOK_S_MIN: Final = 0.001
LOOK_S_MAX: Final = 0.05
WAIT_S_MAX: Final = 5.0


class CommitsQuestion(msgspec.Struct, frozen=True, kw_only=True):
    """Asks for the outstanding commits to some volumes."""

    volume_ids: tuple[str, ...]
    asker: str = ""
    """The container that wants to read them. A client has none."""
    only: tuple[str, ...] | None = None
    """A repeated question names the containers of the last answer, so that the wait has an end."""
    wait_s: float = 0.0
    """The answer may take so long, if commits are under way."""
    awaits_exits: bool = True
    """A function's container that is being stopped counts, with what its exit hooks write."""
    written_ids: tuple[str, ...] = ()
    """The asker will write to these volumes. Their writers count in their grace periods too,
    because a last commit that came first would fail the asker."""
    stopping: tuple[str, ...] = ()
    """The leader has ordered these containers to stop, which their hosts may not know yet."""


class OutstandingCommit(msgspec.Struct, frozen=True, kw_only=True):
    """Files of one writer that a volume lacks."""

    container_id: str
    volume_id: str
    title: str
    host: str
    problem: str = ""
    """Why waiting does not help. It is empty while the commit is under way."""
    is_silent: bool = False
    """The writer's host does not answer, so nobody knows whether it has such files."""
    is_stopping: bool = False
    """The writer is in its grace period."""
    is_unsaved: bool = False
    """The writer has ended, and its silent host has left a record of these files."""


class CommitsAnswer(msgspec.Struct, frozen=True, kw_only=True):
    """What a host owes, after it has waited."""

    outstanding: list[OutstandingCommit]
    open_ids: list[str]
    """The containers that have one of the volumes mounted, or whose layers of it are unsaved."""


@dataclass(frozen=True)
class HostCommits:
    """Looks at this host's containers and unsaved layers; on the event loop."""

    allocations: Allocations
    attachments: Attachments
    pending: PendingSaves
    host_name: Callable[[], str]

    def offer(self, peers: Peers) -> None:
        """Let other hosts ask."""

        async def answer(_host_id: HostId, question: CommitsQuestion) -> CommitsAnswer:
            return await self.answer(question)

        peers.answer(SERVICE, CommitsQuestion, answer)

    async def answer(self, question: CommitsQuestion) -> CommitsAnswer:
        """Wait for the commits that are outstanding at this moment, and return the rest."""
        owed = {
            volume: look
            for volume in self._mounted(question)
            if (look := self._look_at(volume, question)) is not None
        }
        unsaved = {each.container_id for each in self._unsaved(question)}
        awaited = unsaved | {volume.author.container_id for volume in owed}
        until_s, pause_s = time.monotonic() + min(question.wait_s, WAIT_S_MAX), LOOK_S_MIN
        while True:
            # A last commit that has failed passes from its volume to the unsaved layers.
            left = [found for look in owed.values() if (found := look()) is not None]
            left += (each for each in self._unsaved(question) if each.container_id in awaited)
            if all(each.problem for each in left) or time.monotonic() >= until_s:
                break
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 1.2, LOOK_S_MAX)
        open_ids = {volume.author.container_id for volume in self._mounted(question)}
        open_ids.update(each.container_id for each in self._unsaved(question))
        return CommitsAnswer(outstanding=left, open_ids=sorted(open_ids))

    def _mounted(self, question: CommitsQuestion) -> Iterator[AttachedVolume]:
        for volume in self.attachments.writable(question.volume_ids):
            if _is_meant(volume.author.container_id, question):
                yield volume

    def _look_at(
        self, volume: AttachedVolume, question: CommitsQuestion
    ) -> Callable[[], OutstandingCommit | None] | None:
        """Return a function that tells what a volume still owes, or None if it owes nothing."""
        container_id = volume.author.container_id
        allocation = self.allocations.live.get(container_id)
        if allocation is None or allocation.has_exited:
            return partial(self._last_commit, volume)
        if volume.is_exiting and question.awaits_exits:
            return partial(self._last_commit, volume)
        if allocation.container is None and self.attachments.is_adopted(container_id):
            return partial(self._after_adoption, volume)
        is_stopping = allocation.is_stopping or container_id in question.stopping
        if is_stopping and volume.mount.volume_id in question.written_ids:
            return partial(self._after_stop, volume, allocation)
        return None

    def _after_stop(
        self, volume: AttachedVolume, allocation: Allocation
    ) -> OutstandingCommit | None:
        commit = self._last_commit(volume)
        return commit and msgspec.structs.replace(commit, is_stopping=not allocation.has_exited)

    def _last_commit(self, volume: AttachedVolume) -> OutstandingCommit | None:
        return self._outstanding(volume) if volume.overlays else None

    def _after_adoption(self, volume: AttachedVolume) -> OutstandingCommit | None:
        """A container of an earlier daemon may have ended meanwhile, which its adoption shows."""
        allocation = self.allocations.live.get(volume.author.container_id)
        if allocation is None or allocation.has_exited:
            return self._last_commit(volume)
        return self._outstanding(volume) if allocation.container is None else None

    def _outstanding(self, volume: AttachedVolume, *, problem: str = "") -> OutstandingCommit:
        author = volume.author
        return OutstandingCommit(
            container_id=author.container_id,
            volume_id=volume.mount.volume_id,
            title=author.title or author.container_id,
            host=self.host_name(),
            problem=problem,
        )

    def _unsaved(self, question: CommitsQuestion) -> Iterator[OutstandingCommit]:
        for volume_id in question.volume_ids:
            for state, is_under_way in self.pending.last_saves_of(volume_id):
                subject = state.subject
                if subject.kind == "volume" and _is_meant(subject.container_id, question):
                    yield OutstandingCommit(
                        container_id=subject.container_id,
                        volume_id=volume_id,
                        title=subject.title,
                        host=state.host,
                        problem="" if is_under_way else state.problem,
                    )


def _is_meant(container_id: str, question: CommitsQuestion) -> bool:
    is_asker = bool(question.asker) and container_id == question.asker
    return not is_asker and (question.only is None or container_id in question.only)
