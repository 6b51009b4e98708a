"""Words for an attempt that has succeeded although its output ends with a crash. Pure.

A script reports the status of its last command, so one that ends with ``echo done`` succeeds
whatever its trainer does. As with the cause of a failure, the host quotes the error in the
attempt's reason, and the warning is derived from that quotation when the job is shown.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from hostd.jobs.options import index_text

MARK: Final = "output ends with an error"
HINT: Final = "a shell reports only its last command's status, unless it is bash -eo pipefail"
TASKS_NAMED: Final = 8


def with_crash(reason: str, error: str) -> str:
    """Return the reason of a successful attempt with the error that its output ends with."""
    return f"{reason}, but its {MARK}: {error}"


def crash_warning(reason: str) -> str:
    """Return the warning for a job or task that has succeeded with this reason, or nothing."""
    _, found, error = reason.partition(f"{MARK}: ")
    return f"it counts as succeeded, but its {MARK}: {error}" if found else ""


def crashes_of_tasks(reasons: Mapping[int, str]) -> str:
    """Return the warning for an array whose successful tasks have these reasons, or nothing."""
    indexes = sorted(index for index, reason in reasons.items() if MARK in reason)
    if not indexes:
        return ""
    error = reasons[indexes[0]].partition(f"{MARK}: ")[2]
    if len(indexes) == 1:
        return f"task {indexes[0]} counts as succeeded, but its {MARK}: {error}"
    named = index_text(indexes[:TASKS_NAMED]) + (",…" if indexes[TASKS_NAMED:] else "")
    return f"{len(indexes):,} tasks ({named}) count as succeeded, but their {MARK}, such as {error}"
