"""Finds the jobs and tasks that have succeeded although their output ends with a crash."""

from __future__ import annotations

from collections.abc import Sequence

from hostd.jobs.hidden_crashes import HINT, MARK, crash_warning, crashes_of_tasks
from hostd.model.jobs import JobInfo
from hostd.store import Store


async def crash_warnings(store: Store, jobs: Sequence[JobInfo]) -> dict[str, str]:
    """Return a warning for each such job, by its id. An array need not have ended."""
    texts, arrays = {}, []
    for job in jobs:
        if not job.tasks.get("succeeded"):
            continue
        if not job.array or "_" in job.id:
            texts[job.id] = crash_warning(job.reason)
        elif not job.ended_at_us or MARK in job.reason:
            arrays.append(job.id)
    for job_id, reasons in (await store.jobs.succeeded_with(arrays, MARK)).items():
        texts[job_id] = crashes_of_tasks(reasons)
    return {job_id: f"{text}; {HINT}" for job_id, text in texts.items() if text}
