"""Deletes the files of earlier attempts before their time, and remembers why.

An attempt counts as *earlier* when it has ended, its task has a later attempt, and the task no
longer starts from its files. Those of a resumable job that is not kept are *expendable*: the job
has gone on from them, so they count toward no quota and give way when a disk is short.
"""

from __future__ import annotations

import sqlite3
from typing import Final, NamedTuple

from hostd.errors import ConflictError
from hostd.ids import ImageId
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE dropped_attempt_files (
    container_id  TEXT PRIMARY KEY,
    why           TEXT NOT NULL,     -- a clause that follows "because"
    at_us         INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE TRIGGER dropped_files_go_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM dropped_attempt_files WHERE container_id = old.container_id;
END;
"""
ATTEMPTS: Final = """attempt_files f CROSS JOIN job_attempts a USING (container_id)
    CROSS JOIN job_tasks task USING (job_id, position) CROSS JOIN jobs ON jobs.id = a.job_id"""
"""The tables to which the two conditions below refer."""
IS_EARLIER: Final = """(a.ended_at_us > 0 AND a.number < task.attempts
    AND (f.files = '' OR f.files != task.files) AND NOT EXISTS (SELECT 1 FROM job_rank_files r
        WHERE (r.job_id, r.position, r.rank, r.files) = (a.job_id, a.position, a.rank, f.files)))"""
IS_EXPENDABLE: Final = """(jobs.id NOT IN kept_jobs AND 1 IS coalesce(
    json_extract(terms, '$.of_tasks.' || a.position || '.is_resumable'),
    json_extract(terms, '$.is_resumable')))"""
_CHOSEN: Final = """job_attempts a JOIN attempt_files f USING (container_id)
    JOIN job_tasks task USING (job_id, position) JOIN jobs ON jobs.id = a.job_id
    WHERE a.job_id = ?1 AND a.position BETWEEN coalesce(?2, 0) AND coalesce(?2, 1e18)"""
_IS_DROPPED: Final = f"({IS_EARLIER} AND a.number <= coalesce(?3, a.number))"


class Selection(NamedTuple):
    """Some earlier attempts of one job."""

    job_id: str
    position: int | None = None
    """None means all tasks."""
    last_number: int | None = None
    """The attempts up to this one are meant. None means all earlier ones."""


class DropAttemptFiles(Change, frozen=True, kw_only=True):
    """Let go of earlier attempts' files. The proposer learns whether there were any."""

    selection: Selection
    why: str
    only_expendable: bool


def _drop(db: sqlite3.Connection, _index: int, command: DropAttemptFiles) -> bool:
    job = command.selection.job_id
    sql = f"SELECT container_id FROM {_CHOSEN} AND {_IS_DROPPED}"  # noqa: S608
    if command.only_expendable:  # The job may have been kept since a host has chosen it.
        sql += f" AND {IS_EXPENDABLE}"
    elif db.execute("SELECT ? IN kept_jobs", (job,)).fetchone()[0]:
        raise Reject(ConflictError(f"job {job} is kept", hint=f"hostctl job keep --undo {job}"))
    chosen = db.execute(sql, command.selection).fetchall()
    db.executemany("DELETE FROM attempt_files WHERE container_id = ?", chosen)
    db.executemany(
        "INSERT OR REPLACE INTO dropped_attempt_files VALUES (?, ?, ?)",
        [(container_id, command.why, command.at_us) for (container_id,) in chosen],
    )
    return bool(chosen)


DOMAIN = Domain(tables=TABLES, commands={DropAttemptFiles: _drop})


class EarlierAttempts:
    """Finds the files that can be deleted, and those that were."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def expendable(self) -> list[Selection]:
        """Return the expendable attempts, beginning with the one that ended first."""
        rows = await self._reader.rows(
            f"SELECT job_id, position, a.number FROM {ATTEMPTS}"  # noqa: S608
            f" WHERE {IS_EARLIER} AND {IS_EXPENDABLE}"
            " GROUP BY 1, 2, 3 ORDER BY max(a.ended_at_us), 3"
        )
        return [Selection(*row) for row in rows]

    async def images(self, selection: Selection) -> tuple[set[ImageId], set[ImageId]]:
        """Return the images that would go with a selection, and those that its tasks keep."""
        rows = await self._reader.rows(
            f"SELECT {_IS_DROPPED}, task.files, f.files, saved, image_id FROM {_CHOSEN}",  # noqa: S608
            selection,
        )
        shared = await self._reader.rows(
            "SELECT image_id FROM live_volumes JOIN volume_versions USING (volume_id)"
            " WHERE job_id = ?",
            (selection.job_id,),
        )
        dropped: set[ImageId] = set()
        kept = {row[0] for row in shared}
        for is_dropped, present, *images in rows:
            (dropped if is_dropped else kept).update(filter(None, images))
            kept.add(present)
        return dropped - kept, kept - {""}

    async def notices(
        self, job_id: str, position: int | None, *, number: int | None = None, since_us: int = 0
    ) -> list[str]:
        """Return a sentence for each reason for which files of a job or a task were deleted."""
        rows = await self._reader.rows(
            "SELECT DISTINCT why, number FROM job_attempts JOIN dropped_attempt_files"
            " USING (container_id) WHERE job_id = ?1 AND position = coalesce(?2, position)"
            " AND number = coalesce(?3, number) AND at_us >= ?4 ORDER BY number",
            (job_id, position, number, since_us),
        )
        numbers: dict[str, list[str]] = {}
        for why, each in rows:
            numbers.setdefault(why, []).append(str(each))
        return [
            f"the files of earlier attempt{'s' if len(found) > 1 else ''} {', '.join(found)}"
            f" were deleted, because {why}"
            for why, found in numbers.items()
        ]
