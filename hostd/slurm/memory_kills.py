"""Tells of the processes of a job that the kernel has killed for memory, in Slurm's words."""

from __future__ import annotations

import contextlib

_EVENT_FILES = ("/sys/fs/cgroup/memory.events", "/sys/fs/cgroup/memory/memory.oom_control")
"""The container's own, in versions 2 and 1 of cgroups."""


def count() -> int:
    """Return how many processes of this container the kernel has killed for memory."""
    for path in _EVENT_FILES:
        with contextlib.suppress(OSError), open(path) as file:
            return int(dict(map(str.split, file)).get("oom_kill", 0))
    return 0


def sentence(job_id: str, kills: int) -> str:
    """Return the line by which people and workflow tools recognise this end."""
    return (
        f"Detected {kills} oom-kill event(s) in StepId={job_id}.batch. Some of your processes may"
        " have been killed by the cgroup out-of-memory handler."
    )
