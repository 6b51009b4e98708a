"""The metrics that jobs have printed or written, and the table that compares runs."""

from __future__ import annotations

from typing import Literal

from hostd.model.base import Reply
from hostd.model.jobs import JobState

SourceKind = Literal["events", "csv", "jsonl", "log", "text", "json"]
"""If several sources have a metric, the earliest of these kinds is shown."""
ScoreMethod = Literal["best", "mean", "last"]
"""``mean`` is that of the last tenth of a series."""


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
    rank: int | None = None
    """The rank of a gang that has reported it."""
    other_axes: dict[str, list[float]] = {}
    """Where the points lie by ``step``, by ``epoch`` or by the ``seconds`` for which the run has
    run, as far as the source tells. These places are interpolated."""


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
    rank: int | None = None
    """The values of a gang are those of this rank, which is the lowest that reports the metric."""
    other_ranks: list[MetricCurve] = []
    """The curves of a gang's other ranks. Only a table of one run has them."""


class RunScore(Reply, frozen=True, kw_only=True):
    """The one figure by which a run is ranked."""

    metric: str
    value: float
    method: ScoreMethod
    source: str
    step: float | None
    """Where the best value was reached. None for other methods."""


class Ranking(Reply, frozen=True, kw_only=True):
    """What ranks the runs of a table."""

    metric: str
    goal: Literal["min", "max"]
    text: str
    """A phrase such as ``the highest val_accuracy of each run, from the log``."""
    warnings: list[str]
    """Why the first run may not be the best."""
    is_stated: bool = False
    """A job has named the metric with ``--score``."""


class RunGroup(Reply, frozen=True, kw_only=True):
    """Runs that differ only in the values over which the table averages."""

    id: str
    """That of its first run."""
    arguments: dict[str, str]
    runs: list[str]
    count: int
    """So many of them have succeeded with a score. The figures are of these."""
    mean: float | None
    deviation: float | None
    """The sample standard deviation; None for fewer than two runs."""
    lowest: float | None
    highest: float | None


class JobScore(Reply, frozen=True, kw_only=True):
    """The score of an ended job, or of the best task of an array."""

    id: str
    run: str
    metric: str
    value: float
    is_doubtful: bool
    """Comparing its runs gives a warning, such as that this is a training figure."""


class JobScores(Reply, frozen=True, kw_only=True):
    """The scores of those among some jobs that have one."""

    items: list[JobScore]
    pending: list[str]
    """The time did not suffice for these jobs. Ask again."""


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
    score: RunScore | None = None
    rank: int | None = None
    """The best run has 1, and a run without a score has none."""


class MetricInfo(Reply, frozen=True, kw_only=True):
    """A metric that one of the compared runs has."""

    name: str
    goal: Literal["min", "max"] | None
    has_curve: bool
    is_score: bool = False
    """It ranks the runs, or it is the curve whose final value does."""


class RunComparison(Reply, frozen=True, kw_only=True):
    """Runs side by side."""

    items: list[ComparedRun]
    total: int
    """How many runs the jobs have; more than the items if the list is cut."""
    arguments: list[str]
    metrics: list[MetricInfo]
    """The main loss and the score come first, and single values after the curves."""
    notes: list[str]
    ranking: Ranking | None = None
    groups: list[RunGroup] = []
    """The best comes first. It has them only if a mean was asked for."""
    unmatched: list[str] = []
    """The texts that were asked for, and match no metric."""
    namesakes: list[str] = []
    """The ids of the owners' other jobs with the same names, which the table leaves out."""
