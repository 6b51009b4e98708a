"""Tells whoever asks for a job's files that some were purged."""

from __future__ import annotations

from hostd.jobs.options import index_text
from hostd.store import Store
from hostd.store.work.job_records import JobRow


async def purge_notice(store: Store, job: JobRow, position: int | None) -> str:
    """Return a sentence on the purged tasks that have not run again, or nothing."""
    users = await store.job_actions.purged(job.id, position)
    if not users:
        return ""
    whose = f"job {job.name}"
    if job.terms.array:
        tasks = "tasks" if len(users) > 1 else "task"
        whose = f"{tasks} {index_text(sorted(users)):.200} of {whose}"
    return f"the files of {whose} were purged by {' and '.join(sorted(set(users.values())))}"
