"""The colleagues with whom a job is shared."""

from __future__ import annotations

import sqlite3

from hostd.store.change import Change, Domain
from hostd.store.reading import Reader
from hostd.store.work.job_records import JobRow

EVERYBODY = "*"
TABLES = """
CREATE TABLE job_readers (
    job_id         TEXT NOT NULL,
    user_id        TEXT NOT NULL,      -- users.id, which no later namesake has; '*': every user
    has_variables  INTEGER NOT NULL,   -- 1: their replays get the values of the job's --env
    PRIMARY KEY (job_id, user_id)
) STRICT, WITHOUT ROWID;
CREATE TRIGGER readers_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM job_readers WHERE job_id = old.id;
END;
"""


class ShareJob(Change, frozen=True, kw_only=True):
    """Let these users read a job, or end that. Ending it for everybody ends it for each user."""

    job_id: str
    user_ids: tuple[str, ...]
    is_shared: bool
    has_variables: bool = False


def _share(db: sqlite3.Connection, _index: int, command: ShareJob) -> None:
    for user_id in command.user_ids:
        if command.is_shared:
            sql = "INSERT OR REPLACE INTO job_readers SELECT id, ?, ? FROM jobs WHERE id = ?"
            db.execute(sql, (user_id, command.has_variables, command.job_id))
        else:
            sql = "DELETE FROM job_readers WHERE job_id = ? AND ? IN (user_id, '*')"
            db.execute(sql, (command.job_id, user_id))


DOMAIN = Domain(tables=TABLES, commands={ShareJob: _share})


class JobReaders:
    """Finds with whom jobs are shared. The runs of a schedule are shared with its template."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of(self, job: JobRow) -> dict[str, bool]:
        """Return the names of a job's readers, each with whether they may have its variables."""
        rows = await self._reader.rows(
            "SELECT coalesce(name, '*'), max(has_variables)"
            " FROM job_readers LEFT JOIN users ON users.id = user_id"
            " WHERE job_id IN (?, ?) AND (user_id = '*' OR name NOT NULL) GROUP BY 1 ORDER BY 1",
            (job.id, job.program.template_id),
        )
        return {row[0]: bool(row[1]) for row in rows}

    async def has(self, job: JobRow, name: str, *, with_variables: bool = False) -> bool:
        """Return whether a job is shared with a user."""
        readers = await self.of(job)
        return any(readers[e] or not with_variables for e in (name, EVERYBODY) if e in readers)

    async def owners_sharing_with(self, name: str) -> list[str]:
        """Return the users who have shared a job with this one."""
        # With a plain JOIN, SQLite walks all jobs, because their index has them sorted by owner.
        rows = await self._reader.rows(
            "SELECT DISTINCT owner FROM job_readers CROSS JOIN jobs ON jobs.id = job_id"
            " WHERE user_id = '*' OR user_id IN (SELECT id FROM users WHERE name = ?)",
            (name,),
        )
        return [row[0] for row in rows]
