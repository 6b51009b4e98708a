"""Notifies people of conflicts in volumes and of files that are not saved: the leader's work."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from hostd.clock import Clock, scaled
from hostd.control.gpus.gpu_alerts import admins_of
from hostd.control.notify.notify_targets import targets_for
from hostd.control.storage.saves import FIX
from hostd.errors import Error
from hostd.ids import new_id
from hostd.log import get_logger
from hostd.model import EventInfo
from hostd.model.conflicts import VolumeConflict, conflicts_text
from hostd.store import History, Store
from hostd.store.alerts import RaiseAlert
from hostd.store.notifications import Event
from hostd.workspace.file_warnings import LEFT_WARNING_US, copy_alerts

log = get_logger(__name__)

CHECK_EVERY_S: Final = scaled(5.0)
CONFLICTS_AT_ONCE: Final = 5_000
CONFLICTS_QUIET_US: Final = 3_600 * 1_000_000
"""The conflicts of one job or workspace in one volume cause one message in so long."""
STALE_QUIET_US: Final = 24 * CONFLICTS_QUIET_US
UNSAVED_AFTER_S: Final = scaled(30.0)
"""A save that succeeds within this time, as after an election, causes no message."""


class FileAlerts:
    """Raises the alerts. The state knows which were raised, so a new leader repeats none."""

    def __init__(self, store: Store, clock: Clock, history: History) -> None:
        self._store, self._clock, self._history = store, clock, history
        self._last_conflict = 0
        self._quiet_until_us: dict[str, int] = {}
        """These pauses spare the state a command for each check of a copy that is still stale."""

    async def run(self) -> None:
        """Check for news until cancelled."""
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            try:
                await self.check()
            except Error as error:
                log.warning("alerts about files wait for the store", why=str(error))

    async def check(self) -> None:
        """Raise the alerts that are due."""
        await self._check_conflicts()
        now_us = self._clock.wall_us()
        self._quiet_until_us = {k: us for k, us in self._quiet_until_us.items() if us > now_us}
        await self._check_unsaved(now_us)
        for row in await self._store.workspaces.all():
            alerts = {} if row.deleted_at_us else await copy_alerts(self._store, row, now_us)
            for kind, text in alerts.items():
                if (key := f"copy {row.id} {kind}") in self._quiet_until_us:
                    continue
                quiet_us = STALE_QUIET_US if kind == "stale" else LEFT_WARNING_US
                for person in dict.fromkeys((row.owner, *await admins_of(self._store))):
                    event = Event(
                        "unsaved", row.id, row.name, person, text, None, now_us, "workspace"
                    )
                    await raise_alert(
                        self._store, self._clock, f"{key} {person}", event, (), quiet_us
                    )
                self._record_event(row.id, f"{row.owner}'s workspace {row.name}")
                self._quiet_until_us[key] = now_us + quiet_us

    async def _check_unsaved(self, now_us: int) -> None:
        """Notify owners and admins of failed saves. Workspaces have their own, fuller alert."""
        for each in await self._store.saves.all():
            state, subject = each.state, each.state.subject
            key = f"unsaved {each.job_id or subject.id} {each.host_id}"
            is_young = now_us < state.since_us + UNSAVED_AFTER_S * 1e6
            if subject.kind == "workspace" or is_young or key in self._quiet_until_us:
                continue
            text = f"{state.text}; {FIX}"
            if (job := await self._store.jobs.get(each.job_id)) is not None:
                event = Event("unsaved", job.id, job.name, job.owner, text, None, now_us)
            elif (volume := await self._store.objects.find(subject.id)) is not None:
                owner = subject.owner or volume.owner_name
                event = Event(
                    "unsaved", volume.id, volume.name, owner, text, None, now_us, "volume"
                )
            else:
                continue
            for person in dict.fromkeys((event.owner, *await admins_of(self._store))):
                own = job.program.notify if job is not None and person == job.owner else ()
                sent = replace(event, owner=person)
                await raise_alert(
                    self._store, self._clock, f"{key} {person}", sent, own, STALE_QUIET_US
                )
            self._quiet_until_us[key] = now_us + STALE_QUIET_US

    async def _check_conflicts(self) -> None:
        found = await self._store.conflicts.after(self._last_conflict, limit=CONFLICTS_AT_ONCE)
        groups = defaultdict[tuple[str, str, str, bool], list[VolumeConflict]](list)
        for each in found:
            is_refused = each.kind == "over_quota"
            # Whoever has come first has lost nothing, and has done no harm.
            has_replaced = each.kind in ("replaced", "deleted")
            for party in [each.written_by, each.lost_to] if has_replaced else [each.written_by]:
                # The containers of a function come and go, and count as one.
                work = party.title if party.work_id == party.container_id else party.work_id
                groups[party.owner, work, each.volume_id, is_refused].append(each)
        for (owner, work, volume_id, is_refused), conflicts in groups.items():
            volume, job = (
                await self._store.objects.find(volume_id),
                await self._store.jobs.get(work),
            )
            if volume is None:
                continue
            # The owner of the volume stands in for a writer who is not known.
            person, last, text = (
                owner or volume.owner_name,
                conflicts[-1],
                conflicts_text(conflicts),
            )
            event = Event(
                "unsaved", volume_id, last.volume, person, text, None, last.at_us, "volume"
            )
            key = f"conflict {person} {work} {volume_id} {is_refused}"
            await raise_alert(
                self._store,
                self._clock,
                key,
                event,
                job.program.notify if job else (),
                CONFLICTS_QUIET_US,
            )
        self._last_conflict = found[-1].id if found else self._last_conflict

    def _record_event(self, workspace_id: str, title: str) -> None:
        """Add an event. Everybody reads those, so it names no file."""
        self._history.record_event(
            EventInfo(
                id=new_id("ev"),
                at_us=self._clock.wall_us(),
                actor="hostd",
                action="Warn of a workspace's stale copy",
                text=f"found the saved copy of {title} stale; hostctl workspace show says why",
                target=workspace_id,
                outcome="done",
                request="",
            )
        )


async def raise_alert(
    store: Store, clock: Clock, key: str, event: Event, own: Sequence[str], quiet_us: int
) -> None:
    """Notify an event's owner at these targets or their usual ones, unless it was done lately."""
    default = await store.notifications.default_of(event.owner)
    if targets := tuple(each.text for each in targets_for(event.event, own, default)):
        at_us = clock.wall_us()
        await store.propose(
            RaiseAlert(at_us=at_us, key=key, event=event, targets=targets, quiet_us=quiet_us)
        )
