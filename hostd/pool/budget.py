"""The memory that one task of the pool may use, which depends on what the daemon may use."""

from __future__ import annotations

import functools
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

INPUT_TASK_BYTES: Final = 2 << 30
"""The limit that callers give to a task whose memory depends on what a user has sent."""
_LIMIT_FILES: Final = {
    "": ("/sys/fs/cgroup", "memory.max"),
    "memory": ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
}
"""The mount point and the limit's file, by the controller that /proc/self/cgroup names."""


@functools.cache
def task_bytes_max() -> int:
    """Return half of the host's memory, or half of the cap on the daemon's cgroup if that is less.

    The other half is left for the daemon and for the other tasks.
    """
    caps = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controller, group = line.split(":", 2)
        if controller not in _LIMIT_FILES:
            continue
        mount, name = _LIMIT_FILES[controller]
        own = Path(group.lstrip("/"))
        for each in (own, *own.parents):
            with suppress(OSError, ValueError):  # A group without a cap has no file, or says "max".
                caps.append(int(Path(mount, each, name).read_text()))
    return min(caps) // 2
