"""What a workspace's owner must know about its files, and how it reaches their terminals."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Callable, Collection
from typing import Final

from hostd.clock import Clock, scaled
from hostd.model.conflicts import VolumeConflict, conflicts_text
from hostd.shared.units import spell_duration, spell_moment
from hostd.store import Store
from hostd.store.files.workspaces import SavedFiles, WorkspaceRow

LEFT_WARNING_US: Final = 14 * 86_400 * 1_000_000
"""A workspace warns for so long of a newer home on its former host. That home stays afterwards."""
STALE_S: Final = scaled(1_800.0)
"""A saved copy is stale when it has lacked changes for so long."""
CHECK_EVERY_S: Final = 1.0
REPEAT_AFTER_S: Final = 60.0
"""A terminal is told of a conflict that recurs at most so often."""
WAITING_MAX: Final = 20
CONFLICTS_AT_ONCE: Final = 5_000


async def copy_alerts(store: Store, row: WorkspaceRow, now_us: int) -> dict[str, str]:
    """Return what is wrong with a workspace's saved copy, each under a key that stays the same."""
    alerts = {
        f"left {each.moves}": (
            f"host {each.host} has come back with a home that is newer than the copy with which the"
            f" workspace was moved, in {each.files}; an admin can copy from {each.path} there"
        )
        for each in await store.left_homes.of(row.id, since_us=now_us - LEFT_WARNING_US)
    }
    if row.is_saved_whole:
        return alerts
    status, since_us = row.saved.status, row.saved.as_of_us or row.created_at_us
    if row.saved.after_run or not row.saved.at_us:  # The copy was complete until this run began.
        attempt = await store.jobs.attempt(row.last_run)
        since_us = max(since_us, attempt.started_at_us if attempt is not None else 0)
    age_s = max(now_us - since_us, 0) / 1e6
    if status and status.problem:
        why = status.problem
    elif age_s < STALE_S:
        return alerts
    elif status and status.changing:
        why = f"{status.changing} changed during each save; a pause in the writing mends that"
    else:
        why = "its host has not saved it since; starting and stopping the workspace does that"
    lacks = f"may lack the changes of the last {spell_duration(round(age_s))}"
    return {"stale": f"its saved copy is stale, and {lacks}: {why}", **alerts}


def changing_warning(saved: SavedFiles) -> str:
    """Return the mark on a copy that has files which could not be read at rest, or nothing."""
    if not (saved.status and saved.status.changing):
        return ""
    return (
        f"{saved.status.changing} changed while being saved, so the saved copy has an earlier or"
        " incomplete state of that, or none"
    )


def restart_warning(saved: SavedFiles, *, has_kept_home: bool) -> str:
    """Return what a workspace lacks that starts from this copy, or nothing."""
    if saved.after_run or not saved.status:
        return ""
    files = "files outside the home" if has_kept_home else "all its files"
    text = (
        f"its last run ended without being saved, so changes to {files} after"
        f" {spell_moment(saved.as_of_us / 1e6)} may be missing, and so may its last writes"
        " to volumes"
    )
    return "; ".join(filter(None, (text, changing_warning(saved))))


class TerminalNotices:
    """Shows notices in a workspace's terminals. They wait until there is a terminal."""

    def __init__(self, store: Store, clock: Clock, workspace_id: str, *, since_us: int) -> None:
        """Conflicts before ``since_us`` are no news."""
        self._since_us = since_us
        self._store, self._clock, self._workspace_id = store, clock, workspace_id
        self._waiting: list[str] = []
        self._alerts: Collection[str] = ()
        self._last_conflict = 0
        self._told_at_s: dict[str, float] = {}

    def add(self, text: str) -> None:
        """Show a line as soon as possible."""
        self._waiting = [*(each for each in self._waiting if each != text), text][-WAITING_MAX:]

    async def run(self, write: Callable[[str], bool]) -> None:
        """Check the state for news until cancelled. ``write`` blocks, and says if it was read."""
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            if (row := await self._store.workspaces.get(self._workspace_id)) is not None:
                alerts = await copy_alerts(self._store, row, self._clock.wall_us())
                for key in alerts.keys() - self._alerts:
                    self.add(f"workspace {row.name}: {alerts[key]}")
                self._alerts = alerts.keys()
                await self._add_conflicts(row)
            for text in self._waiting:
                if not await asyncio.to_thread(write, text):
                    break
                self._waiting = [each for each in self._waiting if each != text]

    async def _add_conflicts(self, row: WorkspaceRow) -> None:
        """Add the new conflicts of the owner's work, in any volume."""
        found = await self._store.conflicts.after(self._last_conflict, limit=CONFLICTS_AT_ONCE)
        self._last_conflict = found[-1].id if found else self._last_conflict
        own = [
            each
            for each in found
            if each.at_us >= self._since_us and row.owner == each.written_by.owner
        ]
        now_s = time.monotonic()
        self._told_at_s = {k: s for k, s in self._told_at_s.items() if now_s < s + REPEAT_AFTER_S}
        for _, group in itertools.groupby(sorted(own, key=_subject), _subject):
            if (text := conflicts_text(list(group))) not in self._told_at_s:
                self._told_at_s[text] = now_s
                self.add(text)


def _subject(conflict: VolumeConflict) -> tuple[str, bool]:
    return conflict.volume_id, conflict.kind == "over_quota"
