"""Asks the table of kinds before something is taken away from work: a resource, a user, a host."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Literal

from hostd.backup.restoring import RESTORED_REASON
from hostd.control.storage.saves import check_host_saved
from hostd.control.work.index import WorkIndex
from hostd.control.work.kinds.kind import HostFiles, Kind, Resource, Use, WorkQuery
from hostd.errors import ConflictError, Error
from hostd.ids import is_guest
from hostd.log import get_logger
from hostd.model.work import WorkInfo
from hostd.store import HostRow, Store

log = get_logger(__name__)

NAMED_MAX = 5
"""A message names this many pieces of work of each kind, and counts the rest."""
IDS_MAX = 100
ENDING_WAIT_S, POLL_S = 2.0, 0.1
"""A script may delete an image just after its shell has ended, before the state has that end."""
Objectors = Literal["all", "waiting", "none"]
"""Which of the work that needs a resource prevents its deletion.

Programs replace a deployed app's secret or volume by deleting it first. So they are refused only
for ``waiting`` work, which would fail without ever having run.
"""


def name_work(found: Sequence[WorkInfo]) -> str:
    """Return a phrase such as ``ada's job resnet (fc-…), bob's shell ct-… and 3 more``."""
    seen, named = Counter[str](), []
    for work in found:
        seen[work.kind] += 1
        if seen[work.kind] <= NAMED_MAX:
            named.append(f"{work.owner}'s {work.title}" if work.owner else work.title)
    more = len(found) - len(named)
    return ", ".join(named) + (f" and {more:,} more" if more else "")


@dataclass(frozen=True)
class WorkGuards:
    """Refuses what would break work, and says what a permitted change does to it."""

    store: Store
    index: WorkIndex

    async def check_deletion(self, resource: Resource, objectors: Objectors = "all") -> list[Use]:
        """Return the uses that remain if a resource is deleted.

        Raises:
            ConflictError: one of the ``objectors`` still needs the resource.
        """
        # A container reads its secrets once, and ``VolumeUsers`` guards the mounted volumes.
        is_object, loop = resource.kind in ("secret", "volume"), asyncio.get_running_loop()
        until_s = loop.time() + ENDING_WAIT_S
        while True:
            uses = await self.index.uses(resource)
            needing = [e for e in uses if e.is_needed_later or not (is_object or e.work.has_ended)]
            if not needing or any(e.is_needed_later for e in needing) or loop.time() > until_s:
                break
            await asyncio.sleep(POLL_S)
        if objectors == "waiting":
            needing = [each for each in needing if each.work.state in ("queued", "held")]
        if needing and objectors != "none":
            remedy = needing[0].remedy or f"hostctl stop {needing[0].work.id}"
            anyway = f"; hostctl {resource.kind} delete --force {resource.name} deletes it anyway"
            works = [each.work for each in needing]
            raise ConflictError(
                f"{resource.kind} {resource.name} is used by {name_work(works)}",
                hint=f"end or change that work first: {remedy}{anyway if is_object else ''}",
                work=[each.id for each in works[:IDS_MAX]],
            )
        return uses

    async def deletion_notes(self, resource: Resource, objectors: Objectors) -> list[str]:
        """Apply ``check_deletion``, and return sentences about the work that is affected."""
        uses, notes = await self.check_deletion(resource, objectors), []
        if later := [each.work for each in uses if each.is_needed_later]:
            notes.append(f"it will be missing at the next start of {name_work(later)}")
        if running := [each.work for each in uses if each.containers]:
            notes.append(f"it stays in the running containers of {name_work(running)}")
        return notes

    async def departure_notes(self, owner: str) -> list[str]:
        """Return what becomes of a user's work when the user is deleted."""
        found = await self.index.search(WorkQuery(owner=owner), None)
        return self._fates(found, lambda kind: kind.without_owner)

    async def running_on(self, host_id: str) -> list[WorkInfo]:
        """Return the work with containers on a host. A follower knows only of lasting work."""
        return await self.index.search(WorkQuery(host_id=host_id), None)

    async def drain_notes(self, host_id: str) -> list[str]:
        """Return what a drain does to the work that runs on a host, or keeps files there."""
        return self._fates(await self.running_on(host_id), lambda kind: kind.at_drain) + [
            f"{name_work([files.work])} has its files on this host, and cannot start while the host"
            f" is drained; {files.move_command} takes it elsewhere"
            for files in await self._files_on(host_id)
            if not files.work.has_ended
        ]

    async def check_files_saved(self, host: HostRow, otherwise: str) -> None:
        """Refuse to let a host go that has files of which the cluster has no complete copy.

        Args:
            otherwise: the part of the hint that says how to give the files up.
        """
        for files in await self._unsaved_on(host.id):
            if not files.work.containers:
                await self.index.kind_of(files.work).save_files(files)
        if unsaved := await self._unsaved_on(host.id):
            raise ConflictError(
                f"host {host.name} has unsaved files of {name_work([e.work for e in unsaved])}",
                hint=f"{unsaved[0].move_command} saves and moves them; {otherwise}",
            )
        await check_host_saved(self.store, host.id, otherwise)

    async def release_host(self, host_id: str, *, accepts_loss: bool = False) -> None:
        """Let the work that has kept files on a host go on elsewhere, from its saved copies.

        Without ``accepts_loss``, work with an incomplete copy waits for its owner to accept that.
        """
        for files in await self._files_on(host_id):
            if files.is_saved or accepts_loss:
                await self.index.kind_of(files.work).release_files(files)

    async def release_removed_hosts(self) -> None:
        """Release the hosts that a restore or an earlier leader has removed. A new leader does."""
        for host in await self.store.hosts.all(removed=True):
            if host.state == "removed" and not is_guest(host.id):
                try:
                    await self.release_host(host.id, accepts_loss=host.reason == RESTORED_REASON)
                except Error as error:  # A full disk must not keep this host from leading.
                    log.warning("work still waits for a removed host", host=host.id, why=str(error))

    async def _files_on(self, host_id: str) -> list[HostFiles]:
        return [e for kind in self.index.kinds.values() for e in await kind.files_on(host_id)]

    async def _unsaved_on(self, host_id: str) -> list[HostFiles]:
        return [e for e in await self._files_on(host_id) if not (e.is_saved or e.work.has_ended)]

    def _fates(self, found: Sequence[WorkInfo], fate: Callable[[Kind], str]) -> list[str]:
        return [
            f"{'each of ' if len(own) > 1 else ''}{name_work(own)} {fate(kind)}"
            for name, kind in self.index.kinds.items()
            if (own := [each for each in found if each.kind == name])
        ]
