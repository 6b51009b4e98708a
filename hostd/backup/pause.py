"""Keeps a restored lab from acting until an admin has said that it is the real one.

A copy for practice has the real lab's queue, schedules, secrets and cloud credentials. So a restore
sets ``Policy.is_paused``, and ``hostctl backup resume`` clears it. Nothing else sets it, which lets
a loop ask once, before it begins.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from hostd.clock import Clock
from hostd.model import DoctorCheck
from hostd.model.policy import RESUME
from hostd.store import Store
from hostd.store.access.policy import PAUSED
from hostd.store.lab.settings import SetLabSetting

LOOK_S: Final = 0.2


async def set_paused(store: Store, clock: Clock, *, is_paused: bool, by: str = "") -> None:
    """Pause or resume the whole lab."""
    value = "on" if is_paused else None
    await store.propose(
        SetLabSetting(at_us=clock.wall_us(), key=PAUSED, value=value, changed_by=by)
    )


async def wait_resumed(store: Store) -> None:
    """Return when the lab is not paused. The caller's cancellation is the only limit."""
    while store.policy.is_paused:  # noqa: ASYNC110 - the state's thread sets it
        await asyncio.sleep(LOOK_S)


async def run_when_resumed(store: Store, loop: Callable[[], Awaitable[None]]) -> None:
    """Run a loop that acts outside the lab, as soon as the lab is not paused."""
    await wait_resumed(store)
    await loop()


def pause_findings(store: Store) -> list[DoctorCheck]:
    """Return what ``doctor`` and ``cluster check`` say about a paused lab."""
    if not store.policy.is_paused:
        return []
    check = DoctorCheck(
        id="restore",
        status="warn",
        found="the lab is paused since a restore",
        why="no job, function or schedule starts, and pools, notifications and backups wait",
        fix=f"unless this copy is only for practice: {RESUME}",
    )
    return [check]
