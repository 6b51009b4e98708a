"""What people and the leader have done to the tasks of jobs, as data with a code.

The rows of ``jobs.py`` say the same in sentences, which are for people only.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterable
from operator import itemgetter
from typing import Literal

import msgspec
from msgspec.structs import astuple

from hostd.ids import ImageId
from hostd.model.jobs import JobProgram, JobTerms
from hostd.store.change import Domain
from hostd.store.reading import Reader
from hostd.store.work import jobs
from hostd.store.work.job_replays import NEVER_US

ALL_TASKS = -1
ALL_POSITIONS = range(2**62)
TABLES = """
CREATE TABLE job_actions (                  -- in the order of rowid
    job_id    TEXT NOT NULL,
    position  INTEGER NOT NULL,             -- index in the array; -1: all tasks
    code      TEXT NOT NULL,                -- ActionCode
    at_us     INTEGER NOT NULL,
    user      TEXT NOT NULL,                -- who cancelled; else empty
    attempt   INTEGER NOT NULL,             -- number of the attempt that left its GPU; else 0
    UNIQUE (job_id, position, code, at_us)
) STRICT;

CREATE TABLE job_revisions (                -- what jobs were before they were changed
    job_id    TEXT NOT NULL,
    until_us  INTEGER NOT NULL,             -- when it was changed
    user      TEXT NOT NULL,                -- who changed it
    terms     TEXT NOT NULL,                -- these three as in jobs
    program   TEXT NOT NULL,
    layers    TEXT NOT NULL,
    UNIQUE (job_id, until_us)
) STRICT;
CREATE TRIGGER revisions_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM job_revisions WHERE job_id = old.id;
END;
"""

ActionCode = Literal["cancelled", "rerun", "left_failed_gpu", "revised", "purged"]
"""revised: the revision of the same time was for this task alone. purged: the user has deleted
the task's files after that attempt."""


class JobAction(msgspec.Struct, frozen=True, array_like=True):
    """One thing that was done to a task or to all tasks of a job. Fields are as the columns."""

    job_id: str
    position: int
    code: ActionCode
    at_us: int
    user: str = ""
    attempt: int = 0


class TaskFiles(msgspec.Struct, frozen=True, array_like=True):
    """The mended files of one rank of a task."""

    position: int
    rank: int
    files: ImageId


class Revision(msgspec.Struct, frozen=True, kw_only=True):
    """New options or new files for a job."""

    job_id: str
    at_us: int
    user: str
    terms: JobTerms
    program: JobProgram
    layers: tuple[ImageId, ...]
    files: tuple[TaskFiles, ...] = ()


class ChangeJobsWithActions(jobs.ChangeJobs, frozen=True, kw_only=True):
    """The leader's decisions, with the actions that have led to them."""

    actions: tuple[JobAction, ...] = ()
    revisions: tuple[Revision, ...] = ()


def _change(db: sqlite3.Connection, index: int, command: ChangeJobsWithActions) -> None:
    jobs.DOMAIN.commands[jobs.ChangeJobs](db, index, command)
    db.executemany(
        "INSERT OR IGNORE INTO job_actions SELECT ?1, ?2, ?3, ?4, ?5, ?6 FROM jobs WHERE id = ?1",
        map(astuple, command.actions),
    )
    for each in command.revisions:
        _revise(db, each)


_IS_UNBUILT = (
    "SELECT 1 FROM jobs WHERE id = ? AND layers = '[]' AND json_extract(terms, '$.recipe') != ''"
)


def _revise(db: sqlite3.Connection, new: Revision) -> None:
    if db.execute(_IS_UNBUILT, (new.job_id,)).fetchone() is None:
        db.execute(
            "INSERT OR IGNORE INTO job_revisions"
            " SELECT id, ?, ?, terms, program, layers FROM jobs WHERE id = ?",
            (new.at_us, new.user, new.job_id),
        )
    else:  # Nothing has run in that form. A shared directory comes with the image, and stays.
        db.execute(
            "UPDATE objects SET expires_at_us = ?"
            " WHERE id IN (SELECT volume_id FROM live_volumes WHERE job_id = ?)",
            (NEVER_US, new.job_id),
        )
    texts = (msgspec.json.encode(each).decode() for each in (new.terms, new.program, new.layers))
    db.execute(
        "UPDATE jobs SET terms = ?, program = ?, layers = ? WHERE id = ?", (*texts, new.job_id)
    )
    for each in new.files:
        sql = "UPDATE job_tasks SET files = ?4 WHERE job_id = ?1 AND position = ?2 AND ?3 = 0"
        if each.rank:
            sql = "INSERT OR REPLACE INTO job_rank_files VALUES (?, ?, ?, ?)"
        db.execute(sql, (new.job_id, *astuple(each)))


DOMAIN = Domain(tables=TABLES, commands={ChangeJobsWithActions: _change})


class Cancellations:
    """Says who has cancelled a task, at a cost that does not grow with its siblings' actions."""

    def __init__(self, actions: Iterable[JobAction]) -> None:
        self._actions: dict[tuple[str, int], list[tuple[int, JobAction]]] = {}
        for order, action in enumerate(actions):
            self._actions.setdefault((action.job_id, action.position), []).append((order, action))

    def user_of(self, job_id: str, position: int) -> str | None:
        """Return who first cancelled a task after its last rerun, or None without such a record."""
        of_all, own = (self._actions.get((job_id, each), []) for each in (ALL_TASKS, position))
        user = None
        for _, action in sorted(of_all + own, key=itemgetter(0)):
            if action.code == "rerun":
                user = None
            elif action.code == "cancelled" and user is None:
                user = action.user
        return user


class JobActions:
    """Finds the actions on jobs."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of(
        self, job_ids: Collection[str], positions: range = ALL_POSITIONS
    ) -> list[JobAction]:
        """Return the actions on these whole jobs and on a range of their tasks, oldest first."""
        select = (
            "SELECT rowid, * FROM job_actions WHERE job_id IN (SELECT value FROM json_each(?1))"
        )
        rows = await self._reader.rows(
            f"{select} AND position = ?2 UNION ALL {select} AND position >= ?3 AND position < ?4"
            " ORDER BY 1",
            (
                msgspec.json.encode(list(job_ids)).decode(),
                ALL_TASKS,
                positions.start,
                positions.stop,
            ),
        )
        return [JobAction(*row[1:]) for row in rows]

    async def purged(self, job_id: str, position: int | None) -> dict[int, str]:
        """Return who has purged the files of each task that has had no attempt since."""
        rows = await self._reader.rows(
            "SELECT position, user FROM job_actions CROSS JOIN job_tasks USING (job_id, position)"
            " WHERE job_id = ? AND position = coalesce(?, position)"
            " AND code = 'purged' AND attempt = attempts",
            (job_id, position),
        )
        return {row[0]: row[1] for row in rows}

    async def revisions(self, job_id: str) -> list[Revision]:
        """Return what a job was before each change, with that change's time and user."""
        sql = "SELECT * FROM job_revisions WHERE job_id = ? ORDER BY rowid"
        return [
            Revision(
                job_id=job_id,
                at_us=at_us,
                user=user,
                terms=msgspec.json.decode(terms, type=JobTerms),
                program=msgspec.json.decode(program, type=JobProgram),
                layers=tuple(msgspec.json.decode(layers)),
            )
            for _, at_us, user, terms, program, layers in await self._reader.rows(sql, (job_id,))
        ]
