"""The files that each attempt of a job has left, so that a restart destroys nothing.

A task's present files are in ``job_tasks``. Those of an earlier attempt stay here as long as
the job does: of the last ``ATTEMPTS_KEPT``, and of the longest.

The commands of ``jobs.py`` are older than this table. So they write to it only once the state has
its schema, which all hosts learn at the same place in the log.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from hostd.ids import ContainerId, ImageId
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

ATTEMPTS_KEPT: Final = 3
TABLES = """
CREATE TABLE attempt_files (
    container_id      TEXT PRIMARY KEY,
    files             TEXT NOT NULL DEFAULT '',    -- im-…: its last layer, as in job_tasks
    saved             TEXT NOT NULL DEFAULT '',    -- im-…: the save before a recovered layer
    image_id          TEXT NOT NULL DEFAULT '',    -- im-…: the job's shared directory at its end
    checkpoint_at_us  INTEGER NOT NULL DEFAULT 0   -- when a save last had a new checkpoint
) STRICT, WITHOUT ROWID;
CREATE TRIGGER attempt_files_go_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM attempt_files WHERE container_id = old.container_id;
END;
"""
_JOINED = "attempt_files JOIN job_attempts a USING (container_id)"
_SAME_TASK = "(later.job_id, later.position) = (a.job_id, a.position) AND later.number > a.number"
SAME_ATTEMPT: Final = "(peer.job_id, peer.position, peer.number) = (a.job_id, a.position, a.number)"
_STILL_CURRENT = f"""
SELECT job_id, position, rank FROM job_attempts a WHERE container_id = ? AND (ended_at_us = 0 OR (
    NOT EXISTS (SELECT 1 FROM job_attempts later WHERE {_SAME_TASK}
        AND (later.began_at_us > 0 OR (later.ended_at_us = 0 AND later.host_id != a.host_id)))
    AND NOT EXISTS (SELECT 1 FROM job_revisions r
        WHERE r.job_id = a.job_id AND r.until_us > a.ended_at_us
        AND NOT EXISTS (SELECT 1 FROM job_actions other WHERE other.position != a.position
            AND (other.job_id, other.code, other.at_us) = (r.job_id, 'revised', r.until_us)))))
"""  # noqa: S608 - constants
"""Selects an attempt whose task has not gone on without its files, and was not mended since. A
later attempt on the same host waits for those files before it reads the task's."""


class SaveLateFiles(Change, frozen=True, kw_only=True):
    """Record the files of an attempt whose last save was delayed or interrupted."""

    container_id: ContainerId
    layer: ImageId
    is_recovered: bool = False
    """The layer was found after a reboot, so the save before it is kept too."""
    is_apart: bool = False
    """The layer has ignored fsync, so no attempt starts from it."""


def record_files(
    db: sqlite3.Connection,
    files: Sequence[tuple[ContainerId, ImageId]],
    checkpoints: Collection[ContainerId],
    at_us: int,
) -> None:
    """Record the layers that a host reports. Those of a lost attempt count as late files."""
    if not files:
        return
    for container_id, layer in files:
        sql = "SELECT outcome FROM job_attempts WHERE container_id = ?"
        outcome = (db.execute(sql, (container_id,)).fetchone() or [None])[0]
        if outcome == "lost":
            _save_late(db, 0, SaveLateFiles(at_us=at_us, container_id=container_id, layer=layer))
        elif outcome == "running":
            _put(db, container_id, layer, keeps_before=False)
            if container_id in checkpoints:
                sql = "UPDATE attempt_files SET checkpoint_at_us = ? WHERE container_id = ?"
                db.execute(sql, (at_us, container_id))


def record_ends(db: sqlite3.Connection, container_ids: Sequence[ContainerId]) -> None:
    """Keep the shared directories of attempts that are just ending without success."""
    if not container_ids:
        return
    for container_id in container_ids:
        db.execute(
            "INSERT INTO attempt_files (container_id, image_id) SELECT container_id, v.image_id"
            " FROM job_attempts JOIN live_volumes USING (job_id)"
            " JOIN volume_versions v USING (volume_id)"
            " WHERE container_id = ? AND ended_at_us = 0 ORDER BY v.version DESC LIMIT 1"
            " ON CONFLICT DO UPDATE SET image_id = excluded.image_id",
            (container_id,),
        )
        _prune(db, container_id)


def _put(db: sqlite3.Connection, container_id: str, layer: ImageId, *, keeps_before: bool) -> None:
    db.execute(
        "INSERT INTO attempt_files (container_id, files)"
        " SELECT container_id, ?2 FROM job_attempts WHERE container_id = ?1"
        " ON CONFLICT DO UPDATE SET files = ?2, saved = iif(?3 AND saved = '', files, saved)"
        " WHERE files != ?2",
        (container_id, layer, keeps_before),
    )
    _prune(db, container_id)


def _prune(db: sqlite3.Connection, container_id: str) -> None:
    """Keep the files of a task's newest attempt, of the few before it, and of the longest."""
    rows = db.execute(
        f"SELECT a.container_id, number, ended_at_us - started_at_us FROM {_JOINED}"  # noqa: S608
        " WHERE (job_id, position) = (SELECT job_id, position FROM job_attempts"
        " WHERE container_id = ? AND number > ?)",
        (container_id, ATTEMPTS_KEPT),
    ).fetchall()
    if rows:
        _, longest = max((duration_us, number) for _, number, duration_us in rows)
        newest = sorted({number for _, number, _ in rows})[-ATTEMPTS_KEPT - 1 :]
        dropped = [(key,) for key, number, _ in rows if number not in (longest, *newest)]
        db.executemany("DELETE FROM attempt_files WHERE container_id = ?", dropped)


def _save_late(db: sqlite3.Connection, _index: int, late: SaveLateFiles) -> None:
    _put(db, late.container_id, late.layer, keeps_before=late.is_recovered)
    is_apart = late.is_apart or is_saved_with_gang(db, late.container_id)
    if is_current(db, late.container_id) and not is_apart:
        set_task_files(db, late.container_id, late.layer, late.at_us)


def is_current(db: sqlite3.Connection, container_id: str) -> bool:
    """Return whether an attempt's files may still become those of its task."""
    return db.execute(_STILL_CURRENT, (container_id,)).fetchone() is not None


def is_saved_with_gang(db: sqlite3.Connection, container_id: str) -> bool:
    """Return whether a container is one of several ranks, whose task takes their files at once."""
    sql = (
        f"SELECT 1 FROM job_attempts a JOIN job_attempts peer ON {SAME_ATTEMPT}"  # noqa: S608
        " WHERE a.container_id = ? AND a.gang NOT NULL AND peer.rank > 0"
    )
    return db.execute(sql, (container_id,)).fetchone() is not None


def set_task_files(db: sqlite3.Connection, container_id: str, layer: ImageId, at_us: int) -> None:
    """Make a layer the one with which the next attempt of a container's task and rank starts."""
    sql = "SELECT job_id, position, rank FROM job_attempts WHERE container_id = ?"
    job_id, position, rank = db.execute(sql, (container_id,)).fetchone()
    if rank:
        sql = "INSERT OR REPLACE INTO job_rank_files VALUES (?, ?, ?, ?)"
        db.execute(sql, (job_id, position, rank, layer))
    else:
        sql = "UPDATE job_tasks SET files = ? WHERE job_id = ? AND position = ?"
        db.execute(sql, (layer, job_id, position))
    sql = "UPDATE job_attempts SET saved_at_us = ? WHERE container_id = ?"
    db.execute(sql, (at_us, container_id))


DOMAIN = Domain(tables=TABLES, commands={SaveLateFiles: _save_late})


class LeftFiles(NamedTuple):
    """What one rank of one attempt has left. An image that it lacks is an empty string."""

    position: int
    number: int
    rank: int
    layer: ImageId
    before_reboot: ImageId
    shared: ImageId


class AttemptFiles:
    """Reads the table."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of(self, job_id: str, position: int | None) -> list[LeftFiles]:
        """Return what is kept of the attempts of a job or of one task, in their order."""
        rows = await self._reader.rows(
            f"SELECT position, number, rank, files, saved, image_id FROM {_JOINED}"  # noqa: S608
            " WHERE job_id = ?1 AND position BETWEEN coalesce(?2, 0) AND coalesce(?2, 1e18)"
            " ORDER BY position, number, rank",
            (job_id, position),
        )
        return [LeftFiles(*row) for row in rows]

    async def checkpoint_times(self) -> dict[ContainerId, int]:
        """Return when each running attempt has last saved a checkpoint, if it has."""
        rows = await self._reader.rows(
            "SELECT container_id, checkpoint_at_us FROM job_attempts CROSS JOIN attempt_files"
            " USING (container_id) WHERE NOT is_settled AND checkpoint_at_us > 0"
        )
        return {row[0]: row[1] for row in rows}
