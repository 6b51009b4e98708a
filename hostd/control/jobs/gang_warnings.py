"""The warnings in the status of a gang. Everybody sees them, so they name no files."""

from __future__ import annotations

from collections.abc import Sequence

from hostd.jobs.gangs import exchange, rank_files
from hostd.model.jobs import JobInfo
from hostd.store import Store

_LEFT_BEHIND = (
    "one rank has renamed or deleted a directory in which another has files, and the log names it;"
    f" {rank_files.ADVICE}"
)


async def gang_warnings(store: Store, jobs: Sequence[JobInfo]) -> dict[str, list[str]]:
    """Return the warnings of those jobs and tasks that have any, by their ids."""
    gangs = {job.id: job for job in jobs if (job.nodes or 0) > 1}
    if not gangs:
        return {}
    job_ids = {each.partition("_")[0] for each in gangs}
    found: list[tuple[str, int, str]] = []
    for each in await store.rank_findings.of(job_ids):
        if each.finding == "left_behind":
            found.append((each.job_id, each.position, _LEFT_BEHIND))
        elif each.finding == "alone" and each.ranks > 1:
            found.append((each.job_id, each.position, exchange.WARNING))
    for job_id, position, number in await store.gang_files.newer(job_ids):
        text = (
            "its files are those of the last save of all ranks together; hostctl job get --attempt"
            f" {number} fetches newer ones, which may not fit each other"
        )
        found.append((job_id, position, text))
    warnings: dict[str, list[str]] = {}
    for job_id, position, text in found:
        for key in gangs.keys() & {job_id, f"{job_id}_{position}"}:
            if text not in warnings.setdefault(key, []):
                warnings[key].append(text)
    return warnings
