"""Ties workspaces to jobs: those of ``job open``, and the jobs that each TensorBoard shows."""

from __future__ import annotations

import sqlite3
from typing import NamedTuple

import msgspec

from hostd.ids import ImageId
from hostd.store.change import Change, Domain
from hostd.store.files import workspaces
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE job_workspaces (
    workspace_id  TEXT PRIMARY KEY,
    job_id        TEXT NOT NULL,
    position      INTEGER NOT NULL,   -- index in the array; 0 without one
    attempts      INTEGER NOT NULL,   -- how many the task had had when it was opened
    files         TEXT NOT NULL       -- im-…: the layer with which the workspace began
) STRICT;
CREATE TRIGGER job_goes_with_workspace AFTER DELETE ON workspaces BEGIN
    DELETE FROM job_workspaces WHERE workspace_id = old.id;
END;

CREATE TABLE tensorboards (
    owner  TEXT PRIMARY KEY,
    jobs   TEXT NOT NULL              -- JSON; the whole ids of jobs and tasks
) STRICT;
"""


class OpenJob(workspaces.CreateWorkspace, frozen=True, kw_only=True):
    """Add a workspace that begins with the code and the files of a task."""

    job_id: str
    position: int
    attempts: int
    files: ImageId


class ShowCurves(Change, frozen=True, kw_only=True):
    """Choose the jobs that a person's TensorBoard shows."""

    owner: str
    jobs: tuple[str, ...]


def _open(db: sqlite3.Connection, index: int, command: OpenJob) -> None:
    apply = workspaces.DOMAIN.commands
    apply[workspaces.CreateWorkspace](db, index, command)
    saved = workspaces.SavedFiles(root=command.files, at_us=command.at_us)
    save = workspaces.SaveWorkspace(at_us=command.at_us, id=command.id, moves=0, saved=saved)
    apply[workspaces.SaveWorkspace](db, index, save)
    db.execute(
        "INSERT OR IGNORE INTO job_workspaces VALUES (?, ?, ?, ?, ?)",
        (command.id, command.job_id, command.position, command.attempts, command.files),
    )


def _show(db: sqlite3.Connection, _index: int, command: ShowCurves) -> None:
    jobs = msgspec.json.encode(command.jobs).decode()
    db.execute("INSERT OR REPLACE INTO tensorboards VALUES (?, ?)", (command.owner, jobs))


DOMAIN = Domain(tables=TABLES, commands={OpenJob: _open, ShowCurves: _show})


class OpenedTask(NamedTuple):
    """A row of ``job_workspaces``."""

    workspace_id: str
    job_id: str
    position: int
    attempts: int
    files: ImageId


class JobWorkspaces:
    """Finds the workspaces of jobs."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of(self, job_id: str, position: int | None) -> list[OpenedTask]:
        """Return those of a job or of one task that are not deleted, oldest first."""
        rows = await self._reader.rows(
            "SELECT j.* FROM job_workspaces j JOIN workspaces w ON w.id = workspace_id"
            " WHERE job_id = ?1 AND position = coalesce(?2, position) AND deleted_at_us = 0"
            " ORDER BY created_at_us",
            (job_id, position),
        )
        return list(map(OpenedTask._make, rows))

    async def curves_of(self, owner: str) -> list[str]:
        """Return the ids of the jobs and tasks that a person's TensorBoard shows."""
        rows = await self._reader.rows("SELECT jobs FROM tensorboards WHERE owner = ?", (owner,))
        return msgspec.json.decode(rows[0][0], type=list[str]) if rows else []
