"""The versions of volumes that jobs have read, and the jobs that are protected from expiry.

A row here keeps a version's content while there is room (``files/retired_versions.py``), and in
any case if its job is kept (``mentions.py``).
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterable
from typing import NamedTuple

import msgspec

from hostd.errors import NotFoundError
from hostd.ids import ContainerId, ImageId
from hostd.store.change import Change, Domain, Reject
from hostd.store.engine.deferred_deletions import cancel, defer, is_deferred
from hostd.store.files.stored_versions import IS_STORED, PROTECT
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE job_volumes (
    container_id  TEXT NOT NULL,      -- job_attempts.container_id
    volume_id     TEXT NOT NULL,
    job_id        TEXT NOT NULL,
    image_id      TEXT NOT NULL,      -- the files with which the attempt began
    is_empty      INTEGER NOT NULL,   -- 1: the volume had no version yet
    name          TEXT NOT NULL,      -- the volume's at that time; of a replay's copy, its model's
    version       INTEGER NOT NULL,   -- likewise
    is_written    INTEGER NOT NULL,   -- 1: the attempt has committed a change
    is_kept       INTEGER NOT NULL,   -- 1: the image is protected, since it was there at keep
    follows_keep  INTEGER NOT NULL DEFAULT 0,  -- 1: is_kept has been decided for a kept job
    PRIMARY KEY (container_id, volume_id)
) STRICT;
CREATE INDEX job_volumes_by_job ON job_volumes (job_id, follows_keep);
CREATE INDEX job_volumes_kept ON job_volumes (image_id) WHERE is_kept;
CREATE TRIGGER job_writes_volume AFTER INSERT ON volume_versions WHEN new.writer != '' BEGIN
    UPDATE job_volumes SET is_written = 1
    WHERE container_id = new.writer AND volume_id = new.volume_id AND NOT is_written;
END;

CREATE TABLE version_readers (        -- how many jobs have read each image of a volume
    volume_id  TEXT NOT NULL,
    image_id   TEXT NOT NULL,
    jobs       INTEGER NOT NULL,
    PRIMARY KEY (volume_id, image_id)
) STRICT, WITHOUT ROWID;
CREATE TRIGGER reader_is_counted AFTER INSERT ON job_volumes WHEN NOT EXISTS (
    SELECT 1 FROM job_volumes WHERE rowid != new.rowid
    AND (job_id, volume_id, image_id) = (new.job_id, new.volume_id, new.image_id)
) BEGIN
    INSERT INTO version_readers VALUES (new.volume_id, new.image_id, 1)
    ON CONFLICT DO UPDATE SET jobs = jobs + 1;
END;
CREATE TRIGGER deleted_reader_is_not_counted AFTER DELETE ON job_volumes WHEN NOT EXISTS (
    SELECT 1 FROM job_volumes
    WHERE (job_id, volume_id, image_id) = (old.job_id, old.volume_id, old.image_id)
) BEGIN
    UPDATE version_readers SET jobs = jobs - 1
    WHERE (volume_id, image_id) = (old.volume_id, old.image_id);
    DELETE FROM version_readers
    WHERE (volume_id, image_id, jobs) = (old.volume_id, old.image_id, 0);
END;

CREATE TABLE replay_volumes (         -- the copies of versions that replays have mounted
    volume_id  TEXT PRIMARY KEY,      -- the copy
    job_id     TEXT NOT NULL,         -- the replay
    name       TEXT NOT NULL,         -- of the volume that was copied
    version    INTEGER NOT NULL
) STRICT;
CREATE INDEX replay_volumes_by_job ON replay_volumes (job_id);

CREATE TABLE kept_jobs (
    job_id  TEXT PRIMARY KEY
) STRICT;

CREATE TRIGGER volumes_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM objects
    WHERE id IN (SELECT volume_id FROM replay_volumes WHERE job_id = old.id) AND expires_at_us > 0;
    DELETE FROM replay_volumes WHERE job_id = old.id;
END;
"""
_WHY_RELEASED = """(SELECT coalesce(max(why_released), '') FROM retired_versions r
    WHERE (r.volume_id, r.image_id) = (job_volumes.volume_id, job_volumes.image_id))"""


class MountedVersion(msgspec.Struct, frozen=True, array_like=True):
    """The version of a volume that a host has given an attempt at its start."""

    container_id: ContainerId
    volume_id: str
    version: int
    image_id: ImageId


class KeepJob(Change, frozen=True, kw_only=True):
    """Protect a job from expiry, with the versions that it has read or will read; or end that.

    The versions of a large array follow in deferred steps. See ``JobVolumes.is_being_protected``.
    """

    id: str
    is_kept: bool


def record_versions(db: sqlite3.Connection, versions: Iterable[MountedVersion]) -> None:
    """Store what a host has reported. Attempts of other work than jobs are passed over."""
    for each in versions:
        db.execute(
            "INSERT OR IGNORE INTO job_volumes SELECT ?1, ?2, job.id, ?4, ?3 = 0,"
            " coalesce(copy.name, (SELECT name FROM objects WHERE id = ?2), ?2),"
            " coalesce(copy.version, ?3),"
            " EXISTS (SELECT 1 FROM volume_versions WHERE volume_id = ?2 AND writer = ?1), 0, 0"
            " FROM job_attempts a JOIN jobs job ON job.id = a.job_id"
            " LEFT JOIN replay_volumes copy ON copy.volume_id = ?2 AND ?3 = (copy.version > 0)"
            " WHERE a.container_id = ?1",
            msgspec.structs.astuple(each),
        )
        sql = f"{PROTECT} WHERE container_id = ? AND job_id IN kept_jobs"
        db.execute(sql, (each.container_id,))


def _keep(db: sqlite3.Connection, _index: int, command: KeepJob) -> None:
    if db.execute("SELECT 1 FROM jobs WHERE id = ?", (command.id,)).fetchone() is None:
        raise Reject(NotFoundError(f"job {command.id} has just been deleted"))
    if command.is_kept:
        db.execute("INSERT OR IGNORE INTO kept_jobs VALUES (?)", (command.id,))
        cancel(db, "versions to release", command.id)
        defer(db, "versions to protect", command.id)
    else:
        db.execute("DELETE FROM kept_jobs WHERE job_id = ?", (command.id,))
        cancel(db, "versions to protect", command.id)
        defer(db, "versions to release", command.id)


DOMAIN = Domain(tables=TABLES, commands={KeepJob: _keep})


class ReadRow(NamedTuple):
    """A row of ``job_volumes``, with its attempt's task and number."""

    position: int
    attempt: int
    volume_id: str
    image_id: ImageId
    name: str
    version: int
    why_released: str
    is_written: bool
    is_stored: bool


class JobVolumes:
    """Finds what jobs have read."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def read_by(self, job_id: str, position: int | None) -> list[ReadRow]:
        """Return the versions of a job or of one task, in the order in which attempts began."""
        rows = await self._reader.rows(
            "SELECT position, number, volume_id, image_id, name, version,"  # noqa: S608
            f" {_WHY_RELEASED}, is_written, {IS_STORED}"
            " FROM job_volumes JOIN job_attempts a USING (container_id)"
            " WHERE job_volumes.job_id = ?1 AND position = coalesce(?2, position)"
            " ORDER BY a.rowid, volume_id",
            (job_id, position),
        )
        return [ReadRow._make((*row[:-2], *map(bool, row[-2:]))) for row in rows]

    async def is_being_protected(self, job_id: str) -> bool:
        """Return whether ``KeepJob`` has yet to reach some of the versions that a job has read."""
        sql = f"SELECT {is_deferred('versions to protect', '?')}"
        return bool((await self._reader.rows(sql, (job_id,)))[0][0])

    async def kept(self, among: Collection[str] | None = None) -> list[str]:
        """Return the ids of the kept jobs, oldest first."""
        if among is None:
            rows = await self._reader.rows("SELECT job_id FROM kept_jobs ORDER BY 1")
        else:
            sql = "SELECT job_id FROM kept_jobs WHERE job_id IN (SELECT value FROM json_each(?))"
            rows = await self._reader.rows(sql, (msgspec.json.encode(list(among)).decode(),))
        return [row[0] for row in rows]
