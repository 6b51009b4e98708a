"""Unattended work that keeps failing."""

from __future__ import annotations

from typing import Literal

from hostd.model.base import Reply


class AppProblem(Reply, frozen=True, kw_only=True):
    """A function whose containers crash in a loop, or a schedule that fails or is late."""

    id: str
    """Of the function."""
    kind: Literal["crash_loop", "schedule", "late"]
    app_id: str
    function: str
    """``app.function``."""
    owner: str
    text: str
    """What fails, how often, and the first line of the last error."""
    at_us: int
    """Of the last failure."""
    see: str
    """The container or call whose log tells more."""

    @property
    def health(self) -> Literal["late", "failing"]:
        """The state of a schedule that has this problem."""
        return "late" if self.kind == "late" else "failing"
