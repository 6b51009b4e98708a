"""One run as the leader has gathered it for a table."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from hostd.control.results.choosing import RunCurves
from hostd.control.results.metrics import AttemptCurve, current
from hostd.jobs.results.summary import ResultsFile
from hostd.jobs.results.unread import UnreadLine
from hostd.model.jobs import JobState
from hostd.store.work.job_records import JobAttemptRow, JobRow


class Source(NamedTuple):
    """The results of one of a run's attempts."""

    attempt: JobAttemptRow
    file: ResultsFile
    allowed: frozenset[str]
    """The caller may see the curves and lines of these accesses."""


@dataclass
class Run:
    """A job, or one task of an array, with all that the caller may see of it."""

    row: JobRow
    """The job as this run's last attempt had it."""
    position: int
    state: JobState
    attempts: list[JobAttemptRow]
    curves: dict[str, list[AttemptCurve]] = field(default_factory=dict)
    """In a gang, these are the curves of the lowest rank that reports each metric."""
    other_ranks: dict[str, dict[int, list[AttemptCurve]]] = field(default_factory=dict)
    """The curves of a gang's other ranks, by metric and rank."""
    unread: list[UnreadLine] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    dollars: float | None = None
    is_being_read: bool = False
    has_crashed: bool = False
    """It has succeeded, but its log ends with an error."""
    is_incomplete: bool = False
    """Its stored results could not be loaded, or do not reach its end."""
    shows_variables: bool = False
    settings: dict[str, str] | None = None
    """The values in its configuration files. None: they are not read for this caller."""
    resources: dict[str, str] = field(default_factory=dict)
    """The options that say on what it has run."""
    sources: list[Source] = field(default_factory=list)
    """``computing.with_curves`` fills ``curves``, ``other_ranks`` and ``unread`` from these."""

    @property
    def id(self) -> str:
        """The id of the job or task."""
        return self.row.task_id(self.position)

    @property
    def name(self) -> str:
        """The name by which commands know it."""
        return f"{self.row.name}_{self.position}" if self.row.terms.array else self.row.name

    def current_curves(self) -> RunCurves:
        """Return the curves that no later attempt has outdated."""
        is_resumable = self.row.terms.is_resumable
        return {
            name: [each.curve for each in current(curves, is_resumable=is_resumable)]
            for name, curves in self.curves.items()
        }


def hours_of(attempt: JobAttemptRow, now_us: int) -> float:
    """Return how long an attempt has held its resources."""
    return max((attempt.ended_at_us or now_us) - attempt.started_at_us, 0) / 3.6e9
