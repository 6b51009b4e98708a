"""Keeps the list of volumes' writers true (``store/files/volume_writers.py``), on the leader.

An attempt leaves the list with its end. Other writers stay until their hosts confirm that they
have nothing left to commit.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import count
from typing import TYPE_CHECKING, Final

from hostd.clock import Clock, scaled
from hostd.errors import Error
from hostd.ids import HostId
from hostd.log import get_logger
from hostd.runtime.volumes.writers.host_commits import CommitsQuestion
from hostd.runtime.volumes.writers.lab_commits import LabCommits
from hostd.store import Store
from hostd.store.files.volume_writers import ChangeWriters, WriterChange, WriterRow

if TYPE_CHECKING:
    from hostd.peer import Cluster

log = get_logger(__name__)

LOOK_S: Final = 0.25
FUNCTIONS_EVERY_LOOKS: Final = 40
ENDED_SILENT_S: Final = scaled(300.0)
"""Work waits so long for a function's container that has ended just before its host was
lost. That container may have had nothing to commit."""


@dataclass(frozen=True)
class WriterList:
    """Runs while this host leads."""

    store: Store
    clock: Clock
    cluster: Cluster
    commits: LabCommits
    followed_ids: Callable[[], set[str]]
    """Returns the containers of functions that this leader has listed."""

    async def run(self) -> None:
        """Look after the list until cancelled."""
        for look in count(1):
            await asyncio.sleep(LOOK_S)
            try:
                if look % FUNCTIONS_EVERY_LOOKS == 0:
                    await self._lose_functions()
                await self._settle()
            except Error as error:  # The next look tries again.
                log.warning("the list of volumes' writers is not up to date", why=str(error))

    async def _lose_functions(self) -> None:
        """Mark the containers of an earlier leader that nobody has adopted."""
        rows = await self.store.volume_writers.of_functions()
        lost = {row.container_id for row in rows} - self.followed_ids()
        await self._propose([WriterChange(each, "lost") for each in sorted(lost)])

    async def _settle(self) -> None:
        by_host: dict[HostId, list[WriterRow]] = {}
        for row in await self.store.volume_writers.unsettled():
            by_host.setdefault(row.host_id, []).append(row)
        found = await asyncio.gather(*(self._changes(*each) for each in by_host.items()))
        await self._propose([change for changes in found for change in changes])

    async def _changes(self, host_id: HostId, rows: Sequence[WriterRow]) -> list[WriterChange]:
        ids = sorted({row.container_id for row in rows})
        if host_id not in self.cluster.hosts:
            return [WriterChange(each, event) for each in ids for event in ("lost", "closed")]
        question = CommitsQuestion(
            volume_ids=tuple({row.volume_id for row in rows}),
            only=tuple(ids),
            wait_s=LOOK_S,
        )
        if (answer := await self.commits.ask(host_id, question)) is None:
            is_overdue = self.commits.silent_s(host_id) > ENDED_SILENT_S
            ended = {row.container_id for row in rows if row.state == "ended" and is_overdue}
            return [WriterChange(each, "lost") for each in sorted(ended)]
        return [WriterChange(each, "closed") for each in ids if each not in answer.open_ids]

    async def _propose(self, changes: Sequence[WriterChange]) -> None:
        if changes:
            command = ChangeWriters(at_us=self.clock.wall_us(), changes=tuple(changes))
            await self.store.propose(command)
