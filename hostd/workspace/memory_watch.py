"""Lets a container with a memory limit look like a machine of that size, and reports its kills.

``free``, ``top`` and psutil read /proc/meminfo, so a file with the container's figures covers it.
While no daemon runs, those figures stand still.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
from collections.abc import Callable
from pathlib import Path

from hostd.runtime import Container
from hostd.runtime.volumes.live_mount import copy_mounts

MEMINFO = "/proc/meminfo"
LOOK_EVERY_S = 1.0
OF_THE_HOST = ("Hugepagesize", "VmallocTotal", "CommitLimit")
"""These sizes stay. All others that the container has no figure for are zero."""


def show_own_memory(container: Container) -> None:
    """Cover /proc/meminfo in a container that is about to start. Blocks. Raises OSError."""
    if container.spec.memory_limit_bytes:
        (file := container.bundle / "meminfo").touch()
        file.chmod(0o644)
        _refresh(container)
        copy_mounts(os.getpid(), container.pid, {MEMINFO: os.path.realpath(file)})


async def watch_memory(container: Container, notify: Callable[[str], None], hint: str) -> None:
    """Keep the figures fresh, and tell of each process that the kernel kills, until cancelled."""
    told = container.cgroup.oom_kills()
    while True:
        await asyncio.sleep(LOOK_EVERY_S)
        with contextlib.suppress(OSError):  # It has no such file, or has ended.
            _refresh(container)
        if (kills := container.cgroup.oom_kills()) > told:
            what = "a process" if kills - told == 1 else f"{kills - told} processes"
            if container.cgroup.met_memory_limit():
                notify(f"the kernel killed {what} at the memory limit; {hint}")
            else:
                notify(f"the kernel killed {what}, because the host ran out of memory")
            told = kills


def _refresh(container: Container) -> None:
    # Readers have the file itself mounted, so it is overwritten in place, with the same length.
    with (container.bundle / "meminfo").open("r+b", buffering=0) as file:
        cgroup = container.cgroup
        if (spare := cgroup.spare_bytes()) == math.inf:
            return
        held, used = cgroup.held_bytes(), cgroup.usage().memory_bytes
        total = container.spec.memory_limit_bytes or int(spare) + held
        own = {
            "MemTotal": total,
            "MemFree": total - used,
            "MemAvailable": total - held,
            "Cached": used - held,
        }
        file.write("".join(_line(each, own) for each in _host_lines()).encode())


def _host_lines() -> list[list[str]]:
    return [line.split() for line in Path(MEMINFO).read_text().splitlines()]


def _line(words: list[str], own_bytes: dict[str, int]) -> str:
    label, value, *unit = words
    if unit and label[:-1] not in OF_THE_HOST:
        value = str(max(own_bytes.get(label[:-1], 0), 0) // 1024)
    return " ".join((f"{label:<18}", f"{value:>14}", *unit)) + "\n"
