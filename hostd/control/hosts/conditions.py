"""Shows the hosts' conditions to people, and alerts the admins to those that last."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Final

from hostd.clock import Clock, scaled
from hostd.control.gpus.gpu_alerts import admins_of
from hostd.control.notify.file_alerts import raise_alert
from hostd.errors import Error
from hostd.ids import new_id
from hostd.log import get_logger
from hostd.model import DoctorCheck, EventInfo
from hostd.model.health import ConditionInfo
from hostd.peer import Cluster
from hostd.store import History, Store
from hostd.store.notifications import Event

log = get_logger(__name__)

CHECK_EVERY_S: Final = scaled(5.0)
LASTING_S: Final = scaled(60.0)
"""A stall that ends within this time is not worth a message. An error always is."""
QUIET_US: Final = 6 * 3_600 * 1_000_000
_AVOIDED: Final = "new work, copies and the leadership go to other hosts if any is well"
_EFFECTS: Final = {
    "data": _AVOIDED,
    "state": _AVOIDED,
    "added_disk": "new content goes to the host's other disks",
    "host_directory": "work that mounts it waits, or runs on another host",
}


def conditions_of(cluster: Cluster, only_host: str = "") -> list[ConditionInfo]:
    """Return the conditions of all connected hosts or of one. This needs no leader."""
    return [
        ConditionInfo(
            host_id=host_id,
            host=cluster.hosts[host_id].name if host_id in cluster.hosts else host_id,
            part=each.part,
            path=each.path,
            since_us=each.since_us,
            error=each.error,
            text=each.text,
        )
        for host_id, conditions in cluster.conditions.items()
        if only_host in ("", host_id)
        for each in conditions
    ]


def condition_findings(cluster: Cluster) -> list[DoctorCheck]:
    """Return a line of ``doctor`` and ``cluster check`` for each condition."""
    return [
        DoctorCheck(
            id="condition",
            status="warn",
            found=f"on host {each.host}, {each.text}",
            why=_EFFECTS[each.part],
            fix="look at dmesg and iostat on that host; hostd uses it again when it has recovered",
        )
        for each in conditions_of(cluster)
    ]


@dataclass
class ConditionAlerts:
    """Runs on the leader. The state knows which alerts were raised, so no leader repeats one."""

    store: Store
    clock: Clock
    history: History
    cluster: Cluster
    _quiet_until_us: dict[str, int] = field(default_factory=dict)

    async def run(self) -> None:
        """Check until cancelled."""
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            try:
                await self.check()
            except Error as error:
                log.warning("alerts about disks wait for the store", why=str(error))

    async def check(self) -> None:
        """Raise the alerts that are due."""
        now_us = self.clock.wall_us()
        for each in conditions_of(self.cluster):
            key = f"condition {each.host_id} {each.path} {bool(each.error)}"
            is_due = each.error or now_us - each.since_us >= LASTING_S * 1e6
            if is_due and now_us >= self._quiet_until_us.get(key, 0):
                await self._raise(key, each, now_us)
                self._quiet_until_us[key] = now_us + QUIET_US

    async def _raise(self, key: str, condition: ConditionInfo, now_us: int) -> None:
        reason = f"{condition.text}, so {_EFFECTS[condition.part]}"
        for admin in await admins_of(self.store):
            event = Event("failed", condition.host_id, condition.host, admin, reason, None, now_us)
            await raise_alert(self.store, self.clock, f"{key} {admin}", event, (), QUIET_US)
        self.history.record_event(
            EventInfo(
                id=new_id("ev"),
                at_us=now_us,
                actor="hostd",
                action="Warn of a disk or mount",
                text=f"found that on host {condition.host}, {condition.text}",
                target=condition.host_id,
                outcome="done",
                request="",
            )
        )
