"""Joins the progress that hosts report into that of tasks and sweeps, and finds trouble. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from hostd.config import LimitsConfig
from hostd.ids import HostId
from hostd.jobs.job import ENDED
from hostd.jobs.open_jobs import Running
from hostd.model.job_progress import JobProgress
from hostd.model.jobs import TIME_S_MAX, JobState
from hostd.peer.reports import HostReport
from hostd.shared.units import spell_duration, spell_limit
from hostd.store.work.job_records import JobAttemptRow

DOUBT_SHARE: Final = 0.03
"""A run that would miss its limit by less than this share of its rest may still make it."""
MARGIN: Final = 1.2
"""The suggested limit leaves this factor for the rest of the run."""


class TaskPace(Struct, frozen=True):
    """One running task. A gang is represented by its first rank that counts steps."""

    row: JobAttemptRow
    progress: JobProgress | None
    run_s: float
    limit_s: float
    oom_kills: int
    has_own_options: bool = False
    """Some task of its array has options of its own, which a change of all would replace."""

    @property
    def rest_s(self) -> float:
        """The time that it needs at least, or 0 if that is unknown."""
        return (self.progress.ends_in_s or self.progress.at_least_s or 0) if self.progress else 0

    @property
    def quiet_s(self) -> float:
        """Return for how long the task has not stepped, or 0 if that is usual for it."""
        return (self.progress.quiet_s or 0) if self.progress else 0

    @property
    def is_late(self) -> bool:
        """Whether its time limit will end it."""
        return self.rest_s * (1 - DOUBT_SHARE) > self.limit_s - self.run_s > 0


def task_paces(
    running: Iterable[Running], reports: Mapping[HostId, HostReport], now_us: int
) -> list[TaskPace]:
    """Return the pace of each task among the running attempts of one job."""
    by_task: dict[int, list[TaskPace]] = {}
    for each in running:
        row = each.row
        if (report := reports.get(row.host_id)) is None or each.has_exited or row.stop:
            continue
        pace = TaskPace(
            row,
            report.job_progress.get(row.container_id),
            run_s=max(now_us - (row.began_at_us or row.started_at_us), 0) / 1e6,
            limit_s=each.job.terms.of_task(row.position).time_s,
            oom_kills=report.job_oom_kills.get(row.container_id, 0),
            has_own_options=bool(each.job.terms.of_tasks),
        )
        by_task.setdefault(row.position, []).append(pace)
    return [_of_ranks(by_task[position]) for position in sorted(by_task)]


def _of_ranks(ranks: Sequence[TaskPace]) -> TaskPace:
    first = min(ranks, key=lambda each: (each.progress is None, each.quiet_s > 0, each.row.rank))
    oom_kills = sum(each.oom_kills for each in ranks)
    return replace(first, oom_kills=oom_kills)


def sweep_progress(paces: Sequence[TaskPace], tasks: Mapping[JobState, int]) -> JobProgress | None:
    """Return the progress of an array. It has an expected end once none of its tasks waits."""
    known = [each.progress for each in paces if each.progress is not None]
    total = sum(tasks.values())
    if not known or not total:
        return None
    ended = sum(count for state, count in tasks.items() if state in ENDED)
    parts = [each.fraction for each in known if each.fraction is not None]
    found = JobProgress(fraction=min((ended + sum(parts)) / total, 1) if parts else None)
    rest_s = max(each.rest_s for each in paces) or None
    if sum(each.ends_in_s is not None for each in known) == total - ended:
        return replace(found, ends_in_s=rest_s)
    return replace(found, at_least_s=rest_s)


def late_text(paces: Sequence[TaskPace], ref: str, limits: LimitsConfig, *, is_array: bool) -> str:
    """Say that a limit will be missed, and how to raise it; or nothing."""
    if not (late := [each for each in paces if each.is_late]):
        return ""
    worst = max(late, key=lambda each: each.run_s + each.rest_s)
    if is_array and worst.has_own_options:
        ref = f"{ref}_{worst.row.position}"
    about = "about" if worst.progress and worst.progress.ends_in_s else "at least"
    needed_s = worst.run_s + worst.rest_s
    text = (
        f"{_subject(late, is_array=is_array)} will miss the time limit of"
        f" {spell_limit(worst.limit_s)}: at this pace, the run takes {about}"
        f" {spell_duration(needed_s)}"
    )
    ceiling_s = limits.job_hours_max * 3_600 or TIME_S_MAX
    if needed_s > ceiling_s:
        return (
            f"{text}, and this cluster allows {spell_limit(ceiling_s)}; let it save checkpoints,"
            f" from which hostctl job rerun {ref} goes on"
        )
    wanted_s = worst.run_s + worst.rest_s * MARGIN
    unit_s = 3_600 if wanted_s > 2 * 3_600 else 60
    limit = spell_limit(min(math.ceil(wanted_s / unit_s) * unit_s, ceiling_s))
    return f"{text}; hostctl job update {ref} --time {limit} raises the limit"


def quiet_text(paces: Sequence[TaskPace], limits: LimitsConfig, *, is_array: bool) -> str:
    """Say that tasks have stopped stepping, or nothing."""
    if not (quiet := [each for each in paces if each.quiet_s >= limits.job_stall_s]):
        return ""
    length = spell_duration(min(each.quiet_s for each in quiet))
    return f"{_subject(quiet, is_array=is_array)} stopped stepping {length} ago"


def killed_text(paces: Sequence[TaskPace], *, is_array: bool) -> str:
    """Say that the kernel has killed processes of tasks that still run, or nothing."""
    if not (hit := [each for each in paces if each.oom_kills]):
        return ""
    count = sum(each.oom_kills for each in hit)
    return (
        f"{_subject(hit, is_array=is_array)} lost"
        f" {'a child process' if count == 1 else f'{count:,} child processes'}, which the kernel"
        " killed for lack of memory; more --memory or fewer workers prevent that"
    )


def _subject(paces: Sequence[TaskPace], *, is_array: bool) -> str:
    if not is_array:
        return "it"
    more = f" and {len(paces) - 1:,} more" if paces[1:] else ""
    return f"task {paces[0].row.position}{more}"
