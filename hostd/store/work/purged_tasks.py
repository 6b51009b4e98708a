"""Deletes the files of ended tasks. Their records, results and logs stay with their job."""

from __future__ import annotations

import sqlite3
from typing import Final

from hostd.errors import ConflictError
from hostd.store.change import Change, Domain, Reject
from hostd.store.engine.deferred_deletions import STEP_WEIGHT

_CHOSEN: Final = "job_id = ?1 AND position BETWEEN ?2 AND ?3"
TASKS_AT_ONCE: Final = STEP_WEIGHT // 2


class PurgeTaskFiles(Change, frozen=True, kw_only=True):
    """Let go of all files of a task or a job. It is rejected for one that is open or kept.

    One command purges ``TASKS_AT_ONCE`` tasks. Its proposer learns the next ``first``, or None.
    """

    job_id: str
    position: int | None
    """None means all tasks."""
    user: str
    first: int = 0
    """With all tasks, the position at which this command begins."""


def _check(db: sqlite3.Connection, job_id: str, position: int | None) -> None:
    found = db.execute(
        "SELECT id IN kept_jobs, ended_at_us OR EXISTS (SELECT 1 FROM job_tasks"
        " WHERE (job_id, position) = (?1, ?2) AND state IN ('succeeded', 'failed', 'cancelled'))"
        " FROM jobs WHERE id = ?1",
        (job_id, position),
    )
    for is_kept, has_ended in found.fetchall():
        if not has_ended:
            name = job_id if position is None else f"{job_id}_{position}"
            hint = f"hostctl job cancel {name}"
            raise Reject(ConflictError(f"job {name} has not ended", hint=hint))
        if is_kept:
            hint = f"hostctl job keep --undo {job_id}; you can keep it again afterwards"
            raise Reject(ConflictError(f"job {job_id} is kept", hint=hint))


def _purge(db: sqlite3.Connection, _index: int, command: PurgeTaskFiles) -> int | None:
    job_id, position = command.job_id, command.position
    _check(db, job_id, position)
    following = None
    if position is None:
        (following,) = db.execute(
            "SELECT position FROM job_tasks WHERE job_id = ? AND position >= ?"
            " ORDER BY position LIMIT 1 OFFSET ?",
            (job_id, command.first, TASKS_AT_ONCE),
        ).fetchone() or (None,)
        chosen = job_id, command.first, 1 << 62 if following is None else following - 1
    else:
        chosen = job_id, position, position
    db.execute(
        "INSERT OR IGNORE INTO job_actions SELECT job_id, position, 'purged', ?4, ?5, attempts"  # noqa: S608
        f" FROM job_tasks WHERE {_CHOSEN}",
        (*chosen, command.at_us, command.user),
    )
    attempts = f"SELECT container_id FROM job_attempts WHERE {_CHOSEN}"  # noqa: S608
    db.execute(f"DELETE FROM attempt_files WHERE container_id IN ({attempts})", chosen)  # noqa: S608
    db.execute(f"DELETE FROM job_rank_files WHERE {_CHOSEN}", chosen)  # noqa: S608
    db.execute(f"UPDATE job_tasks SET files = '' WHERE {_CHOSEN}", chosen)  # noqa: S608
    return following


DOMAIN = Domain(tables="", commands={PurgeTaskFiles: _purge})
