"""Drops what has expired: one command when there is something to drop, at most once a minute.

What expired is invisible from its moment on; this only gives its space back.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from hostd.clock import Clock, retention_time_us
from hostd.errors import Error
from hostd.log import get_logger
from hostd.store.cloud.former_workers import ExpireWorkers
from hostd.store.files.deleted_volumes import DropDeletedVolumes
from hostd.store.files.read_leases import DropExpiredReadLeases
from hostd.store.files.retired_versions import DropUnreadVersions
from hostd.store.memory_snapshots import DropExpiredMemorySnapshots
from hostd.store.objects import DropExpiredObjects
from hostd.store.queues import DropExpiredPartitions
from hostd.store.rollback.records import ReleaseRollbackContent

if TYPE_CHECKING:
    from hostd.store.store import Store

log = get_logger(__name__)

EVERY_S = 60.0


class Housekeeper:
    """Runs where commands are proposed: on the leader."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    async def run(self) -> None:
        """Look once a minute, for ever."""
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
        if await store.retired_versions.has_unread(now_us):
            await store.propose(DropUnreadVersions(at_us=now_us))
        for copy in await store.rollback.kept():
            if copy.kept_until_us < now_us:
                why = "a week has passed"
                await store.propose(ReleaseRollbackContent(at_us=now_us, path=copy.path, why=why))
