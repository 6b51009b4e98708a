"""Finds the options and the code with which an attempt of a job has run."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from hostd.store import Store
from hostd.store.work.job_actions import Revision
from hostd.store.work.job_records import JobRow


def form_at(row: JobRow, revisions: Sequence[Revision], started_at_us: int) -> JobRow:
    """Return a job as it was when an attempt started.

    The time limit is the longest since then, because it can be raised while an attempt runs.
    """
    later = [each for each in revisions if each.at_us > started_at_us]
    if not later:
        return row
    time_s = max(row.terms.time_s, *(each.terms.time_s for each in later))
    old = row._replace(
        terms=replace(later[0].terms, retries=row.terms.retries),
        program=later[0].program,
        layers=later[0].layers,
    )
    return old if time_s == old.terms.time_s else old.with_time_limit(time_s)


async def as_run(store: Store, row: JobRow, position: int | None) -> JobRow:
    """Return a job as the last attempt of an ended task had it. Other tasks may have run since."""
    if position is None or not (revisions := await store.job_actions.revisions(row.id)):
        return row
    task, attempts = (
        await store.jobs.task(row.id, position),
        await store.jobs.attempts(row.id, position),
    )
    if task is None or task.status.state in ("held", "queued", "running") or not attempts:
        return row
    return form_at(row, revisions, attempts[-1].started_at_us)
