"""Why the tasks of a job have failed, as it is shown."""

from __future__ import annotations

from hostd.model.base import Reply


class FailureCause(Reply, frozen=True, kw_only=True):
    """One way in which tasks of a job have failed."""

    code: str
    """The kind of mistake, such as ``missing_module``; ``other`` if hostd does not know it."""
    reason: str
    """How the first of these tasks has ended, with the line of its output that says why."""
    hint: str = ""
    """What usually helps; empty if hostd does not know."""
    count: int = 1
    """How many tasks have failed so."""
    tasks: str = ""
    """Their indexes in an array, as ``0-3,7``."""
