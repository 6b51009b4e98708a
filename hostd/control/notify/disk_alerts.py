"""Notifies the owners of the most data, and the admins, while a host's disk is filling.

hostd deletes nobody's results to make room, so only people can free such a disk. The message comes
when caches have given way already, and before the host stops starting jobs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from hostd.clock import Clock, scaled
from hostd.control.gpus.gpu_alerts import admins_of
from hostd.control.notify.file_alerts import raise_alert
from hostd.control.storage.accounts.accounts import StorageAccounts
from hostd.errors import Error
from hostd.ids import HostId, is_guest, new_id
from hostd.log import get_logger
from hostd.model import EventInfo
from hostd.model.disk import DiskItem, LabDisk, UserDisk, headroom_of
from hostd.peer.reports import HostReport
from hostd.shared.units import size_text
from hostd.store import History, Store
from hostd.store.notifications import Event

log = get_logger(__name__)

CHECK_EVERY_S: Final = scaled(5.0)
QUIET_US: Final = 24 * 3_600 * 1_000_000
HEADROOMS: Final = 4
"""With the reserve, that is a little less than what a host keeps free by dropping its caches."""
OWNERS_MAX: Final = 5
SHARE_MIN: Final = 0.05
"""Whoever has less of all that people store could not help."""
ITEMS_NAMED: Final = 3


def is_filling(report: HostReport) -> bool:
    """Return whether a host's disk has so little room that people should make some."""
    headroom = headroom_of(report.disk_bytes, report.disk_reserve_bytes)
    return report.disk_free_bytes < report.disk_reserve_bytes + HEADROOMS * headroom


@dataclass
class DiskAlerts:
    """Runs on the leader. The state knows which alerts were raised, so no leader repeats one."""

    store: Store
    clock: Clock
    history: History
    accounts: StorageAccounts
    reports: Callable[[], Mapping[HostId, HostReport]]
    _quiet_until_us: dict[HostId, int] = field(default_factory=dict)

    async def run(self) -> None:
        """Check until cancelled."""
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            try:
                await self.check()
            except (Error, OSError) as error:
                log.warning("nobody is notified of a filling disk yet", why=str(error))

    async def check(self) -> None:
        """Raise the alerts that are due."""
        now_us = self.clock.wall_us()
        due = {
            host_id: report
            for host_id, report in self.reports().items()
            if not is_guest(host_id)
            and is_filling(report)
            and now_us >= self._quiet_until_us.get(host_id, 0)
        }
        if not due:
            return
        lab = await self.accounts.report(None)
        for host_id, report in due.items():
            await self._raise(host_id, report, lab, now_us)
            self._quiet_until_us[host_id] = now_us + QUIET_US

    async def _raise(self, host_id: HostId, report: HostReport, lab: LabDisk, now_us: int) -> None:
        host = next((e.name for e in await self.store.hosts.all() if e.id == host_id), host_id)
        state = (
            f"the disk of host {host} has only {size_text(report.disk_free_bytes)} of"
            f" {size_text(report.disk_bytes)} free, and no job starts there once it is full"
        )
        owners = _largest_owners(lab.users)
        texts = {each.name: f"{state}; {_advice(each, lab.items)}" for each in owners}
        most = ", ".join(f"{each.name} {size_text(each.bytes)}" for each in owners)
        # An event about a user has the title "needs to make room", and one about a host does not.
        user_ids = {e.name: e.id for e in await self.store.users.all() if e.name in texts}
        for admin in await admins_of(self.store):
            whose = f"; the most is stored by {most}" if most else ""
            texts[admin] = f"{texts.get(admin, state)}{whose}; hostctl disk shows what fills it"
        for person, text in texts.items():
            about = (user_ids[person], person) if person in user_ids else (host_id, host)
            event = Event("failed", *about, person, text, None, now_us)
            await raise_alert(
                self.store, self.clock, f"disk {host_id} {person}", event, (), QUIET_US
            )
            self.history.record_event(
                EventInfo(
                    id=new_id("ev"),
                    at_us=now_us,
                    actor="hostd",
                    action="Warn of a filling disk",
                    text=f"warned {person} that the disk of host {host} is filling",
                    private_text=f"warned {person} that {text}",
                    owner=person,
                    user=person,
                    target=host_id,
                    outcome="done",
                    request="",
                )
            )


def _largest_owners(users: Sequence[UserDisk]) -> list[UserDisk]:
    people = [each for each in users if each.name and each.bytes]
    least = SHARE_MIN * sum(each.bytes for each in people)
    return [each for each in people[:OWNERS_MAX] if each.bytes >= least]


def _advice(owner: UserDisk, items: Sequence[DiskItem]) -> str:
    own = [each for each in items if each.owner == owner.name][:ITEMS_NAMED]
    largest = ", ".join(f"{size_text(e.bytes)} in {f'{e.kind} {e.name}'.strip()}" for e in own)
    return (
        f"you store {size_text(owner.bytes)} in the lab, with {largest}; hostctl disk --lab says"
        " what frees each, and hostctl job purge --older-than 30d --dry-run lists your old jobs"
    )
