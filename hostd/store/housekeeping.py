"""Drops what has expired, at most once a minute, and carries on the deferred deletions.

What expired is invisible from its moment on; this only gives its space back.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from hostd.clock import Clock, retention_time_us
from hostd.errors import Error
from hostd.log import get_logger
from hostd.store.cloud.former_workers import ExpireWorkers
from hostd.store.engine.deferred_deletions import ContinueDeletions
from hostd.store.files.deleted_volumes import DropDeletedVolumes
from hostd.store.files.read_leases import DropExpiredReadLeases
from hostd.store.memory_snapshots import DropExpiredMemorySnapshots
from hostd.store.objects import DropExpiredObjects
from hostd.store.queues import DropExpiredPartitions
from hostd.store.rollback.records import ReleaseRollbackContent

if TYPE_CHECKING:
    from hostd.store.store import Store

log = get_logger(__name__)

EVERY_S = 60.0
REST_FACTOR = 2
"""After a step of a deletion, the writer is left to others for so many times as long."""


class Housekeeper:
    """Runs where commands are proposed: on the leader."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._continue_deletions())
            await self._sweep_regularly()

    async def _continue_deletions(self) -> None:
        while True:
            await self._store.wait_deferred_deletions()
            began_us = self._clock.monotonic_us()
            try:
                await self._store.propose(ContinueDeletions(at_us=self._clock.wall_us()))
                pause_s = REST_FACTOR * (self._clock.monotonic_us() - began_us) / 1e6
            except Error as error:
                log.warning("deleted rows stay for now", error=str(error))
                pause_s = EVERY_S
            await asyncio.sleep(min(pause_s, EVERY_S))

    async def _sweep_regularly(self) -> None:
        while True:
            await asyncio.sleep(EVERY_S)
            try:
                await self.sweep()
            except Error as error:  # full disk, lost leadership: the next minute tries again
                log.warning("expired objects stay for now", error=str(error))

    async def sweep(self) -> None:
        """Drop what has expired by now."""
        store, now_us = self._store, retention_time_us(self._clock.wall_us())
        if await store.objects.has_expired(now_us):
            await store.propose(DropExpiredObjects(at_us=now_us))
        if await store.queues.has_expired(now_us):
            await store.propose(DropExpiredPartitions(at_us=now_us))
        if await store.memory_snapshots.has_expired(now_us):
            await store.propose(DropExpiredMemorySnapshots(at_us=now_us))
        if await store.deleted_volumes.has_expired(now_us):
            await store.propose(DropDeletedVolumes(at_us=now_us))
        wall_us = self._clock.wall_us()  # These records last as long as certificates do.
        if await store.former_workers.is_due(wall_us):
            await store.propose(ExpireWorkers(at_us=wall_us))
        if await store.read_leases.has_expired(now_us):
            await store.propose(DropExpiredReadLeases(at_us=now_us))
        for command in await store.retired_versions.drops_of_unread(now_us):
            await store.propose(command)
        for copy in await store.rollback.kept():
            if copy.kept_until_us < now_us:
                why = "a week has passed"
                await store.propose(ReleaseRollbackContent(at_us=now_us, path=copy.path, why=why))
