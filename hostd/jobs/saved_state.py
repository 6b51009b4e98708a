"""What lets attempts of jobs outlive the daemon.

    <run>/notes/jobs/<container>    ``KeptAttempt``, from its start until its end is reported
    container/<id>, in the shim     PID 1 as its child, a pidfd of it, and its two pipes

So the exit status and the last output of a job that ends while no daemon runs wait for the next.
"""

from __future__ import annotations

import os
from pathlib import Path

import msgspec

from hostd.ids import ImageId
from hostd.model.allocations import HeldAllocation
from hostd.model.jobs import JobOutcome
from hostd.runtime.adoption import KeptContainer
from hostd.runtime.notes import read_notes
from hostd.runtime.patience import boot_id
from hostd.runtime.shim import HELD_CONTAINERS, Shim
from hostd.store.jobs import AttemptEnd

NOTES = "notes/jobs"


class Stop(msgspec.Struct, frozen=True):
    """An order to end an attempt."""

    outcome: JobOutcome
    reason: str
    signal: str
    kill_at_s: float
    """On the host's monotonic clock."""
    grace_s: float
    is_for_script: bool = False


class SavedPaths(msgspec.Struct, frozen=True):
    """Which parts of a root are saved; absolute, without links."""

    directory: str
    output: str
    dropped: tuple[str, ...]


class KeptAttempt(msgspec.Struct, kw_only=True):
    """What the next daemon must know of an attempt, besides the state."""

    boot_id: str
    container: KeptContainer
    held: HeldAllocation
    lib: str
    """The directory that it has as ``/run/hostd/lib``."""
    paths: SavedPaths
    earlier: ImageId | None
    """The files with which it began."""
    of_other_ranks: tuple[ImageId, ...] = ()
    """Their files, which lie below those."""
    memory_limit_mib: int
    deadline_s: float
    """On the host's monotonic clock."""
    began_at_us: int = 0
    is_warned: bool = False
    stop: Stop | None = None
    is_signalled: bool = False
    """Of the stop."""
    is_killed: bool = False
    end: AttemptEnd | None = None
    """Its processes have ended so; its files may not be saved yet."""


def find_attempts(run_dir: Path, shim: Shim) -> list[KeptAttempt]:
    """Those of an earlier daemon; after ``Shim.find`` and before ``Runtime.start``. Blocking."""
    found = []
    for name, kept in read_notes(run_dir / NOTES, KeptAttempt).items():
        if kept.boot_id != boot_id():
            (run_dir / NOTES / name).unlink()
            continue
        held = shim.found.pop(HELD_CONTAINERS + name, None)
        for fd in held.fds if held is not None else ():
            os.close(fd)
        kept.container = msgspec.structs.replace(kept.container, is_held=held is not None)
        found.append(kept)
    for name in [name for name in shim.found if name.startswith(HELD_CONTAINERS)]:
        shim.forget(name)
    return found
