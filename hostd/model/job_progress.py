"""How far a running job is, and what its processes are doing."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from hostd.model.base import Reply

SECONDS_MAX: Final = 1e9
TEXT_CHARS_MAX: Final = 120
_Seconds = Annotated[float, Meta(ge=0, le=SECONDS_MAX)]


class JobProgress(Reply, frozen=True, kw_only=True):
    """What the counters that a run prints say about it."""

    text: Annotated[str, Meta(max_length=TEXT_CHARS_MAX)] = ""
    """Such as ``step 57 of 100,000``. It is empty if the counts come from the job's files."""
    fraction: Annotated[float, Meta(ge=0, le=1)] | None = None
    """The share of the whole run that is done; None: its total is unknown or doubtful."""
    ends_in_s: _Seconds | None = None
    """The time until its expected end; None: there is no forecast."""
    at_least_s: _Seconds | None = None
    """Without a forecast, the time that its present loop still needs. More may follow that."""
    last_step_s: _Seconds | None = None
    """The time since any of its counters has moved. A whole array has none."""
    quiet_s: _Seconds | None = None
    """No counter has moved for so long. It is set if that far exceeds the earlier pauses."""


class ThreadStack(Reply, frozen=True, kw_only=True):
    """Where one thread of a Python process is."""

    name: str
    frames: list[str]
    """Each is ``function (file:line)``, and the innermost comes first."""


class ProcessStacks(Reply, frozen=True, kw_only=True):
    """The stacks of one Python process."""

    pid: int
    """The process has this pid in its container."""
    command: str
    threads: list[ThreadStack] = []
    problem: str = ""
    """Why it has no stacks."""


class ContainerStacks(Reply, frozen=True, kw_only=True):
    """The Python processes of a container, the oldest first."""

    container_id: str
    processes: list[ProcessStacks]
    notes: list[str] = []
