"""What the next daemon must know of a job's attempt, besides what all attempts save."""

from __future__ import annotations

import msgspec

from hostd.agent.saved_state import SavedContainer
from hostd.ids import ImageId
from hostd.model.jobs import JobOutcome
from hostd.store.work.jobs import AttemptEnd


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
    home: str = ""
    """The job's home. The path is empty if the home lies in the working directory."""
    login_homes: tuple[str, ...] = ()
    """Where tools keep logins: ``$HOME``, and the home in the image's list of users."""
    elsewhere: tuple[str, ...] = ()
    """The other directories that are saved, by the rules of ``elsewhere.py``."""


class KeptAttempt(SavedContainer, kw_only=True):
    """The saved state of a job's attempt."""

    paths: SavedPaths
    earlier: ImageId | None
    """The files with which it began."""
    of_other_ranks: tuple[ImageId, ...] = ()
    """Their files, which lie below those."""
    memory_limit_mib: int
    deadline_s: float
    """On the host's monotonic clock."""
    time_s: float
    """The time limit from which the deadline follows."""
    is_rank: bool = False
    """It is one of several ranks of a gang."""
    began_at_us: int = 0
    is_warned: bool = False
    was_warned: bool = False
    """It had its signal for an earlier deadline, so its init may still be held."""
    warned_at_us: int = 0
    """It is 0 again once the attempt has outlived the deadline of which it was warned."""
    stop: Stop | None = None
    is_signalled: bool = False
    """Of the stop."""
    is_killed: bool = False
    end: AttemptEnd | None = None
    """Its processes have ended so; its files may not be saved yet."""
    is_ended_by_shortage: bool = False
    """The reason of that end names the host's lack of disk or memory."""

    def note_running(self, now_us: int, warned_before_s: float) -> None:
        """Forget the time of a warning that the attempt has outlived."""
        if now_us > self.warned_at_us + warned_before_s * 1e6:
            self.warned_at_us = 0

    def move_deadline(self, time_s: float) -> bool:
        """Take the job's present time limit, and return whether that is a change."""
        if time_s == self.time_s:
            return False
        more_s = time_s - self.time_s
        self.deadline_s, self.time_s = self.deadline_s + more_s, time_s
        if more_s > 0 and self.is_warned:  # The signal comes again before the new limit.
            self.is_warned, self.was_warned = False, True
        return True
