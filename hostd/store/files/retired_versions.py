"""Versions that have left a volume's history, and are retained if a recorded job has read them.

A host reports what a job has mounted only after the job's start, when a draft may have been
replaced already. So a retired version has a row here for an hour, or a draft until many more
have followed. The row keeps the content only while a job names it, and until ``volume prune`` or a
host that lacks space releases it.
"""

from __future__ import annotations

import sqlite3
from itertools import batched
from typing import NamedTuple

import msgspec

from hostd.ids import ImageId
from hostd.store.change import Change, Domain
from hostd.store.engine.deferred_deletions import STEP_WEIGHT, deferring
from hostd.store.reading import Reader

UNREAD_KEPT_US = 3_600 * 1_000_000
UNREAD_DRAFTS_MAX = 500
PRUNED = "the volume was pruned"
VERSION_COLUMNS = "volume_id, version, image_id, entries, size_bytes, writer, is_draft, at_us"
_IS_READ = """EXISTS (SELECT 1 FROM job_volumes j WHERE j.volume_id = retired_versions.volume_id
    AND j.image_id = retired_versions.image_id)"""
RETAINED = f"(SELECT * FROM retired_versions WHERE why_released = '' AND {_IS_READ})"  # noqa: S608
"""SQL for the rows whose content is kept."""
_UNREAD = f"FROM retired_versions WHERE retired_at_us < ? AND NOT {_IS_READ}"
ROWS_OF_VERSIONS = """SELECT r.rowid FROM json_each({}) CROSS JOIN retired_versions r
    ON (r.volume_id, r.version) = (json_extract(value, '$[0]'), json_extract(value, '$[1]'))"""
"""SQL for the rows that a parameter names, as JSON pairs of a volume's id and a number."""

TABLES = f"""
CREATE TABLE retired_versions (       -- the first eight columns are those of volume_versions
    volume_id      TEXT NOT NULL,
    version        INTEGER NOT NULL,
    image_id       TEXT NOT NULL,
    entries        INTEGER NOT NULL,
    size_bytes     INTEGER NOT NULL,
    writer         TEXT NOT NULL,
    is_draft       INTEGER NOT NULL,
    at_us          INTEGER NOT NULL,
    retired_at_us  INTEGER NOT NULL,
    why_released   TEXT NOT NULL,     -- a clause for the jobs' owners; '': it is not released
    author         TEXT NOT NULL DEFAULT '',  -- as in volume_versions
    PRIMARY KEY (volume_id, version)
) STRICT;
CREATE INDEX retired_versions_by_image ON retired_versions (volume_id, image_id);
CREATE INDEX job_volumes_by_image ON job_volumes (volume_id, image_id, job_id);
CREATE TRIGGER retired_go_with_volume AFTER DELETE ON objects
WHEN old.kind = 'volume' AND old.id NOT IN (SELECT id FROM deleted_volumes) BEGIN
    {deferring("volume", "old.id")};
END;
CREATE TRIGGER retired_go_with_deleted_volume AFTER DELETE ON deleted_volumes
WHEN old.id NOT IN (SELECT id FROM objects) BEGIN
    {deferring("volume", "old.id")};
END;
"""  # noqa: S608 - constants


class ReleaseVersions(Change, frozen=True, kw_only=True):
    """Stop retaining versions, each given as a volume's id and a number."""

    versions: tuple[tuple[str, int], ...]
    why: str


class DropUnreadVersions(Change, frozen=True, kw_only=True):
    """Delete those of these rows that are older than an hour and that no recorded job names."""

    versions: tuple[tuple[str, int], ...] = ()


def retire(db: sqlite3.Connection, volume_id: str, first: int, last: int, *, at_us: int) -> int:
    """Take a range of versions out of a volume's history, and return how many there were."""
    chosen = "FROM volume_versions WHERE volume_id = ?1 AND version BETWEEN ?2 AND ?3"
    columns = f"{VERSION_COLUMNS}, ?4, '', author"
    sql = f"INSERT OR REPLACE INTO retired_versions SELECT {columns} {chosen}"
    db.execute(sql, (volume_id, first, last, at_us))
    count = db.execute(f"DELETE {chosen}", (volume_id, first, last)).rowcount
    if count:
        db.execute(
            "UPDATE volume_versions SET follows_gap = 1 WHERE volume_id = ?1 AND version ="
            " (SELECT min(version) FROM volume_versions WHERE volume_id = ?1 AND version > ?2)",
            (volume_id, last),
        )
    return count


def drop_surplus_drafts(db: sqlite3.Connection, volume_id: str, newest: int) -> None:
    """Now and then delete the rows of earlier drafts that no job has read, or is about to report.

    Containers that commit after each input would otherwise leave 100,000 rows within the hour.
    """
    if newest % UNREAD_DRAFTS_MAX:
        return
    (oldest_start_us,) = db.execute(
        "SELECT min(started_at_us) FROM job_attempts"
        " WHERE NOT is_settled AND began_at_us = 0 AND ended_at_us = 0 AND job_id != container_id"
    ).fetchone()
    last = newest - UNREAD_DRAFTS_MAX
    db.execute(
        f"DELETE {_UNREAD} AND volume_id = ? AND version BETWEEN ? AND ? AND is_draft",
        (oldest_start_us or 1 << 62, volume_id, last - 3 * UNREAD_DRAFTS_MAX, last),
    )


def prune(db: sqlite3.Connection, volume_id: str, before: int, *, at_us: int) -> int:
    """Retire and release all versions before this one, and return how many had been stored."""
    where, key = "WHERE volume_id = ? AND version < ? AND why_released = ''", (volume_id, before)
    retained: int = db.execute(f"SELECT count(*) FROM {RETAINED} {where}", key).fetchone()[0]  # noqa: S608
    retired = retire(db, volume_id, 0, before - 1, at_us=at_us)
    db.execute(f"UPDATE retired_versions SET why_released = ? {where}", (PRUNED, *key))  # noqa: S608
    return retained + retired


def _release(db: sqlite3.Connection, _index: int, command: ReleaseVersions) -> None:
    db.executemany(
        "UPDATE retired_versions SET why_released = ?"
        " WHERE (volume_id, version) = (?, ?) AND why_released = ''",
        [(command.why, *each) for each in command.versions],
    )


def _drop_unread(db: sqlite3.Connection, _index: int, command: DropUnreadVersions) -> None:
    db.execute(
        f"DELETE {_UNREAD} AND rowid IN ({ROWS_OF_VERSIONS.format('?')})",
        (command.at_us - UNREAD_KEPT_US, msgspec.json.encode(command.versions).decode()),
    )


DOMAIN = Domain(
    tables=TABLES,
    commands={ReleaseVersions: _release, DropUnreadVersions: _drop_unread},
)


class RetainedVersion(NamedTuple):
    """A version that is stored for replays."""

    volume_id: str
    version: int
    image_id: ImageId


class RetiredVersions:
    """Finds the versions that are retained, and their readers."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def retained(self) -> list[RetainedVersion]:
        """Return the retained versions of all volumes, oldest first."""
        sql = f"SELECT volume_id, version, image_id FROM {RETAINED} ORDER BY at_us, version"  # noqa: S608
        return list(map(RetainedVersion._make, await self._reader.rows(sql)))

    async def job_counts(self, volume_id: str) -> dict[ImageId, int]:
        """Return how many recorded jobs have read each image of a volume."""
        sql = "SELECT image_id, jobs FROM version_readers WHERE volume_id = ?"
        rows = await self._reader.rows(sql, (volume_id,))
        return {row[0]: row[1] for row in rows}

    async def drops_of_unread(self, now_us: int) -> list[DropUnreadVersions]:
        """Return the commands that delete the rows which no job has read."""
        sql = f"SELECT volume_id, version {_UNREAD}"
        rows = await self._reader.rows(sql, (now_us - UNREAD_KEPT_US,))
        parts = batched(rows, STEP_WEIGHT, strict=False)
        return [DropUnreadVersions(at_us=now_us, versions=each) for each in parts]
