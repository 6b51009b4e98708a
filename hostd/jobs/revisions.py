"""Finds the options and the code with which an attempt of a job has run."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from hostd.store import Store
from hostd.store.work.job_actions import Revision
from hostd.store.work.job_records import JobAttemptRow, JobRow


def form_at(row: JobRow, revisions: Sequence[Revision], attempt: JobAttemptRow) -> JobRow:
    """Return a job with the options that an attempt's task had at its start.

    The time limit is the longest until its end, because it can be raised while an attempt runs.
    """
    position = attempt.position
    later = [each for each in revisions if each.at_us > attempt.started_at_us]
    if not later:
        return row.of_task(position)
    first = later[0]
    old = row._replace(terms=first.terms, program=first.program, layers=first.layers)
    old = old.of_task(position)
    old = old._replace(terms=replace(old.terms, retries=row.terms.of_task(position).retries))
    during = sum(not attempt.ended_at_us or each.at_us < attempt.ended_at_us for each in later)
    all_terms = [*(each.terms for each in later), row.terms]
    time_s = max(terms.of_task(position).time_s for terms in all_terms[: during + 1])
    return old if time_s == old.terms.time_s else old.with_time_limit(time_s)


async def as_run(store: Store, row: JobRow, position: int | None) -> JobRow:
    """Return a job with a task's options. An ended task has those of its last attempt."""
    if position is None or not (revisions := await store.job_actions.revisions(row.id)):
        return row.of_task(position)
    task, attempts = (
        await store.jobs.task(row.id, position),
        await store.jobs.attempts(row.id, position),
    )
    if task is None or task.status.state in ("held", "queued", "running") or not attempts:
        return row.of_task(position)
    return form_at(row, revisions, attempts[-1])
