"""The metrics that jobs have printed or written, and the table that compares runs."""

from __future__ import annotations

from typing import Literal

from hostd.model.base import Reply
from hostd.model.jobs import JobState

SourceKind = Literal["events", "csv", "jsonl", "log", "text", "json"]
"""If several sources have a metric, the earliest of these kinds is shown."""


class MetricCurve(Reply, frozen=True, kw_only=True):
    """The thinned points of one metric in one attempt."""

    attempt: int
    source: str
    axis: str
    """What the steps count: ``step``, ``epoch``, or ``entry`` if the source does not say."""
    count: int
    """How many points were read."""
    steps: list[float]
    values: list[float]


class RunMetric(Reply, frozen=True, kw_only=True):
    """One metric of one run."""

    source: str
    """A file's path, or ``the log``."""
    last: float | None
    """None: it is NaN or infinite."""
    last_step: float | None
    """None: it is a single value."""
    best: float | None
    """None: the name does not tell which values are good."""
    best_step: float | None
    curves: list[MetricCurve] = []
    """It has them only if they were asked for."""


class ComparedRun(Reply, frozen=True, kw_only=True):
    """A job, or one task of an array."""

    id: str
    name: str
    state: JobState
    is_finished: bool
    """It has succeeded. The values of any other run may be those of a part of its training."""
    attempts: int
    arguments: dict[str, str]
    """Those in which the runs differ."""
    metrics: dict[str, RunMetric]
    run_s: float
    """This and the costs cover all attempts."""
    gpu_hours: float
    core_hours: float
    dollars: float | None
    """Its part of the price of cloud instances; None if it has used none that is on record."""
    warnings: list[str]
    is_being_read: bool = False
    """Its saved log and files are still being read, so its metrics may change. Ask again."""


class MetricInfo(Reply, frozen=True, kw_only=True):
    """A metric that one of the compared runs has."""

    name: str
    goal: Literal["min", "max"] | None
    has_curve: bool


class RunComparison(Reply, frozen=True, kw_only=True):
    """Runs side by side."""

    items: list[ComparedRun]
    total: int
    """How many runs the jobs have; more than the items if the list is cut."""
    arguments: list[str]
    metrics: list[MetricInfo]
    """Losses and well-known scores come first."""
    notes: list[str]
