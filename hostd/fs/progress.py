"""Tells a hostd-fs that is only slow from one that hangs.

On a host whose processors or disks are overloaded, hostd-fs answers late. Killing it would do harm,
because its successor must load Python on the same host, and several failed starts in a row cost the
containers their mounts. So the supervisor's limits grow while the kernel's counters show progress.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

SPINNING_SHARE: Final = 0.5
"""A process that gets this share of a core and still does not answer is in an endless loop."""
_SWITCHES: Final = re.compile(r"voluntary_ctxt_switches:\t(\d+)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Activity:
    """The kernel's counters for a process at one moment."""

    at_s: float
    processor_s: float
    switches: int
    """How often its main thread has left a core."""
    is_contending: bool
    """One of its threads runs, or waits for a core or a disk."""


def activity_of(pid: int) -> Activity | None:
    """Return the present counters of a process, or None if they cannot be read."""
    process = Path(f"/proc/{pid}")
    try:
        fields = _stat_fields(process)
        switches = _SWITCHES.findall((process / "status").read_text())
        threads = list((process / "task").iterdir())
    except OSError:
        return None
    states = set()
    for thread in threads:
        with contextlib.suppress(OSError):  # The thread has ended.
            states.add(_stat_fields(thread)[0])
    user_ticks, system_ticks = fields[11:13]
    return Activity(
        at_s=time.monotonic(),
        processor_s=(int(user_ticks) + int(system_ticks)) / os.sysconf("SC_CLK_TCK"),
        switches=sum(map(int, switches)),
        is_contending=not states.isdisjoint(("R", "D")),
    )


def _stat_fields(directory: Path) -> list[str]:
    """Return the fields of proc_pid_stat(5) that follow the program's name."""
    return (directory / "stat").read_text().rpartition(")")[2].split()


def is_working(before: Activity, after: Activity) -> bool:
    """Return whether a process has run between two moments, or is trying to."""
    return after.is_contending or after.switches > before.switches


def is_starved(before: Activity, after: Activity) -> bool:
    """Return whether a process advances, but spends most of its time waiting for its host."""
    used_s = after.processor_s - before.processor_s
    is_spinning = used_s > SPINNING_SHARE * (after.at_s - before.at_s)
    return after.is_contending and after.switches > before.switches and not is_spinning


@contextlib.asynccontextmanager
async def timeout(
    pid: int, timeout_s: float, *, unless: Callable[[Activity, Activity], bool], at_most_s: float
) -> AsyncIterator[None]:
    """Work like ``asyncio.timeout``, but wait longer while ``unless`` holds for a process.

    If the counters of the process cannot be read, the wait lasts ``timeout_s``.
    """
    loop = asyncio.get_running_loop()
    until_s = loop.time() + at_most_s
    timer: asyncio.TimerHandle

    def begin_to_watch() -> None:
        """Read the counters at half time, so that a prompt answer costs no read at all."""
        nonlocal timer
        timer = loop.call_later(timeout_s / 2, check, activity_of(pid))

    def check(before: Activity | None) -> None:
        nonlocal timer
        after = activity_of(pid)
        if before and after and unless(before, after) and loop.time() < until_s:
            timer = loop.call_later(timeout_s / 2, check, after)
        else:
            deadline.reschedule(loop.time())

    async with asyncio.timeout(None) as deadline:
        timer = loop.call_later(timeout_s / 2, begin_to_watch)
        try:
            yield
        finally:
            timer.cancel()
