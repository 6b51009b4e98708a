"""Builds as they are listed."""

from __future__ import annotations

from typing import Literal

from hostd.model.base import Reply


class BuildStepInfo(Reply, frozen=True, kw_only=True):
    """One step of a build."""

    text: str
    state: Literal["cached", "running", "succeeded", "failed", "cancelled"]
    started_at_us: int
    duration_us: int = 0


class BuildInfo(Reply, frozen=True, kw_only=True):
    """A build or push that ran a step or failed; one that was wholly cached is not listed."""

    id: str
    owner: str
    """Who asked for it first."""
    state: Literal["running", "succeeded", "failed", "cancelled"]
    created_at_us: int
    finished_at_us: int | None = None
    image_id: str | None = None
    steps: list[BuildStepInfo] = []
    error: str = ""
    hint: str = ""
    output: list[str] = []
    """The last lines of the step that runs or has failed."""
    is_withheld: bool = False
    """It is a colleague's, so its steps, error and output are left out."""
