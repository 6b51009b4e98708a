"""Gives up a job or a deleted workspace before its time, so that its owner gets the space back."""

from __future__ import annotations

import sqlite3

from hostd.errors import ConflictError
from hostd.model.workspaces import UNDO_US
from hostd.store.change import Change, Domain, Reject
from hostd.store.work.jobs import delete_jobs

TABLES = """
CREATE TABLE purged_workspaces (   -- a host keeps any other unknown home for a day
    id     TEXT PRIMARY KEY,
    at_us  INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
"""


class PurgeJob(Change, frozen=True, kw_only=True):
    """Let a job expire now. The command is rejected unless it has ended and is not kept."""

    job_id: str


class PurgeWorkspace(Change, frozen=True, kw_only=True):
    """Forget a deleted workspace now."""

    workspace_id: str


def _purge_job(db: sqlite3.Connection, _index: int, command: PurgeJob) -> None:
    job = command.job_id
    sql = "SELECT ended_at_us, id IN kept_jobs FROM jobs WHERE id = ?"
    for ended_at_us, is_kept in db.execute(sql, (job,)).fetchall():
        if not ended_at_us:
            raise Reject(
                ConflictError(f"job {job} has not ended", hint=f"hostctl job cancel {job}")
            )
        if is_kept:
            raise Reject(ConflictError(f"job {job} is kept", hint=f"hostctl job keep --undo {job}"))
        delete_jobs(db, [(job,)])


def _purge_workspace(db: sqlite3.Connection, _index: int, command: PurgeWorkspace) -> None:
    sql, at_us = "DELETE FROM workspaces WHERE id = ? AND deleted_at_us > 0", command.at_us
    if db.execute(sql, (command.workspace_id,)).rowcount:
        db.execute("DELETE FROM purged_workspaces WHERE at_us < ?", (at_us - UNDO_US,))
        db.execute("INSERT INTO purged_workspaces VALUES (?, ?)", (command.workspace_id, at_us))


DOMAIN = Domain(tables=TABLES, commands={PurgeJob: _purge_job, PurgeWorkspace: _purge_workspace})
