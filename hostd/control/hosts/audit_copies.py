"""Copies the audit log between hosts, so that the next leader has all of it.

Each host records the requests that it answers. The leader copies the events of the others, and the
members copy the leader's, so the log outlasts a leader that is lost for good. The events of
sandboxes come by the thousand, and ``past.py`` copies only the latest of those.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

import msgspec

from hostd.control.hosts.host_client import get_from
from hostd.errors import ConflictError
from hostd.ids import HostId
from hostd.log import get_logger
from hostd.model import EventInfo
from hostd.peer import Cluster
from hostd.scheduler.monitor import HostMonitor
from hostd.store import History

log = get_logger(__name__)

LOOK_S = 5.0
PAGE_EVENTS = 1_000
TIMEOUT_S = 30.0


class _Page(msgspec.Struct):
    items: list[EventInfo]
    next_cursor: str


@dataclass(frozen=True)
class AuditCopies:
    """One host's part in the copying."""

    cluster: Cluster
    history: History
    monitor: HostMonitor
    _positions: dict[HostId, str] = field(default_factory=dict)
    """How far the log of each other host has been copied."""
    _versions: dict[HostId, int | None] = field(default_factory=dict)
    """The version of each host's history at that time. The leader asks again when it changes."""

    async def run(self) -> None:
        """Copy new events, for as long as the daemon runs."""
        while True:
            await asyncio.sleep(LOOK_S)
            if (peers := self.cluster.peers) is None or self.cluster.is_guest:
                continue
            if self.cluster.leads:
                for host_id in set(peers.lab):
                    await self._copy_if_changed(host_id)
            elif (leader := self.cluster.leader()) in peers.lab and leader and self._is_member:
                await self._copy(leader)

    @property
    def _is_member(self) -> bool:
        own = self.cluster.hosts.get(self.cluster.host_id)
        return own is not None and own.role == "member"

    async def _copy_if_changed(self, host_id: HostId) -> None:
        report = self.monitor.reports.get(host_id)
        if report is None or report.history_version == self._versions.get(host_id):
            return
        if await self._copy(host_id):
            self._versions[host_id] = report.history_version

    async def _copy(self, host_id: HostId) -> bool:
        """Copy what a host has recorded since the last time, and return whether that is all."""
        while True:
            path = f"/events?limit={PAGE_EVENTS}&after={self._positions.get(host_id, 0)}"
            page = await get_from(self.cluster, host_id, path, _Page, timeout_s=TIMEOUT_S)
            if page is None:
                return False
            try:
                if page.items:
                    await self.history.adopt(page.items)
            except ConflictError as error:
                log.debug("the events of a host are copied later", host=host_id, error=str(error))
                return False
            self._positions[host_id] = page.next_cursor
            if len(page.items) < PAGE_EVENTS:
                return True
