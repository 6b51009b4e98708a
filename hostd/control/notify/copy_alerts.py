"""Notifies the admins of content that lacks copies or is lost: the leader's work."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Final

from hostd.clock import Clock, scaled
from hostd.control.gpus.gpu_alerts import admins_of
from hostd.control.notify.file_alerts import raise_alert
from hostd.control.storage.copy_reports import CopyReports, lost_text
from hostd.errors import Error
from hostd.ids import new_id
from hostd.log import get_logger
from hostd.model import EventInfo
from hostd.peer.storage.counting import REBOOT_S
from hostd.store import History, Store
from hostd.store.notifications import Event

log = get_logger(__name__)

CHECK_EVERY_S: Final = scaled(5.0)
LACKING_S: Final = scaled(60.0)
"""A repair that ends within this time is not worth a message."""
QUIET_US: Final = 24 * 3_600 * 1_000_000


@dataclass
class CopyAlerts:
    """Raises each kind of alert once a day. A host's reboot raises none."""

    store: Store
    clock: Clock
    history: History
    reports: CopyReports
    _since_us: dict[str, int] = field(default_factory=dict)
    _quiet_until_us: dict[str, int] = field(default_factory=dict)

    async def run(self) -> None:
        """Check the last count until cancelled."""
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            try:
                await self.check()
            except Error as error:
                log.warning("alerts about copies wait for the store", why=str(error))

    async def check(self) -> None:
        """Raise the alerts that are due."""
        if (count := self.reports.counter.last) is None:
            return
        report, now_us = await self.reports.report(with_paths=True), self.clock.wall_us()
        texts = {}
        if count.external_problem or await self.reports.external_problems(count):
            texts["bucket"] = report.summary
        elif report.away:
            texts["away"] = report.summary
        elif report.lacking_blobs:
            texts["lacking"] = report.summary
        if report.lost:
            texts[f"lost {report.lost[0].name}"] = f"no host has {lost_text(report.lost)}"
        self._since_us = {kind: self._since_us.get(kind, now_us) for kind in texts}
        for kind, text in texts.items():
            wait_s = 0 if kind.startswith("lost") else LACKING_S
            if count.conditions.rebooting:
                wait_s = REBOOT_S
            if now_us >= max(
                self._since_us[kind] + wait_s * 1e6, self._quiet_until_us.get(kind, 0)
            ):
                await self._raise(kind, text, report.summary)
                self._quiet_until_us[kind] = now_us + QUIET_US

    async def _raise(self, kind: str, text: str, summary: str) -> None:
        holders, now_us = self.reports.holders, self.clock.wall_us()
        name = holders.placements.name_of(holders.host_id)
        for admin in await admins_of(self.store):
            reason = f"in the lab's store, {text}. hostctl cluster check says what to do"
            event = Event("failed", holders.host_id, name, admin, reason, None, now_us)
            await raise_alert(self.store, self.clock, f"copies {kind} {admin}", event, (), QUIET_US)
        self.history.record_event(
            EventInfo(
                id=new_id("ev"),
                at_us=now_us,
                actor="hostd",
                action="Warn of lacking copies",
                text=f"counted the lab's copies: {summary}",  # Everybody reads it: no paths.
                target=holders.host_id,
                outcome="done",
                request="",
            )
        )
