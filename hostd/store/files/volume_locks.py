"""Which container has each locked path of a versioned volume (``runtime/volumes/locks/``).

A row stays with its holder until another container takes it, so locking again costs no command.
When the holder ends, the row remains for the containers that have not caught up to its version.
"""

from __future__ import annotations

import sqlite3
from typing import Final, NamedTuple

from hostd.ids import HostId
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE volume_locks (
    volume_id  TEXT NOT NULL,
    path       BLOB NOT NULL,
    holder     TEXT NOT NULL,     -- a container; '': it has ended, and its files are committed
    host_id    TEXT NOT NULL,
    title      TEXT NOT NULL,     -- the holder as people know it, such as "job train"
    turn       INTEGER NOT NULL,  -- the log's index of the command that has given it the row
    version    INTEGER NOT NULL,  -- this version has all that earlier holders have written
    at_us      INTEGER NOT NULL,
    PRIMARY KEY (volume_id, path)
) STRICT, WITHOUT ROWID;
CREATE INDEX volume_locks_by_holder ON volume_locks (holder, volume_id, at_us);
CREATE TRIGGER locks_go_with_volume AFTER DELETE ON objects WHEN old.kind = 'volume' BEGIN
    DELETE FROM volume_locks WHERE volume_id = old.id;
END;

CREATE TABLE lock_versions (          -- what locks have brought into attempts of jobs
    container_id   TEXT NOT NULL,
    volume_id      TEXT NOT NULL,
    first_version  INTEGER NOT NULL,
    last_version   INTEGER NOT NULL,
    PRIMARY KEY (container_id, volume_id)
) STRICT, WITHOUT ROWID;
CREATE TRIGGER lock_versions_go_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM lock_versions WHERE container_id = old.container_id;
END;
"""
RELEASED_US: Final = 30 * 86_400 * 1_000_000
"""A row without a holder is kept for so long. A job that is older and takes its lock only then does
not catch up, so its commit fails if it changes the same files."""


class TakeLock(Change, frozen=True, kw_only=True):
    """Give a container the row of a path. The answer is its turn, or 0 if another was faster."""

    volume_id: str
    path: bytes
    container_id: str
    host_id: str
    title: str
    after_turn: int
    """The turn whose holder has given way. It is 0 if there was no row."""
    version: int
    is_news: bool
    """The container must catch up to that version."""


class NoteLockVersion(Change, frozen=True, kw_only=True):
    """Record that a shared lock brings a further version into an attempt of a job."""

    volume_id: str
    container_id: str
    version: int


class ReleaseLocks(Change, frozen=True, kw_only=True):
    """Free the rows of a container whose last commit is done."""

    volume_id: str
    container_id: str
    version: int


def _take(db: sqlite3.Connection, index: int, command: TakeLock) -> int:
    key = command.volume_id, command.path
    found = db.execute(
        "SELECT turn, version FROM volume_locks WHERE (volume_id, path) = (?, ?)", key
    )
    turn, version = found.fetchone() or (0, 0)
    # A release changes the version and not the turn.
    if turn != command.after_turn or version > command.version:
        return 0
    holder = command.container_id, command.host_id, command.title
    db.execute(
        "INSERT OR REPLACE INTO volume_locks SELECT id, ?2, ?3, ?4, ?5, ?6, ?7, ?8"
        " FROM objects WHERE id = ?1",
        (*key, *holder, index, command.version, command.at_us),
    )
    if command.is_news:
        _note(db, index, command)
    return index


def _note(db: sqlite3.Connection, _index: int, command: TakeLock | NoteLockVersion) -> None:
    db.execute(
        "INSERT INTO lock_versions SELECT container_id, ?2, ?3, ?3 FROM job_attempts"
        " WHERE container_id = ?1 ON CONFLICT DO UPDATE SET last_version = max(last_version, ?3)",
        (command.container_id, command.volume_id, command.version),
    )


def _release(db: sqlite3.Connection, _index: int, command: ReleaseLocks) -> None:
    db.execute(
        "UPDATE volume_locks SET holder = '', host_id = '', title = '', at_us = ?4,"
        " version = max(version, ?3) WHERE (holder, volume_id) = (?1, ?2)",
        (command.container_id, command.volume_id, command.version, command.at_us),
    )
    db.execute(
        "DELETE FROM volume_locks WHERE (holder, volume_id) = ('', ?) AND at_us < ?",
        (command.volume_id, command.at_us - RELEASED_US),
    )


DOMAIN = Domain(
    tables=TABLES, commands={TakeLock: _take, NoteLockVersion: _note, ReleaseLocks: _release}
)


class LockRow(NamedTuple):
    """Who has a path. The defaults stand for a path without a row."""

    holder: str = ""
    host_id: HostId = HostId("")
    title: str = ""
    turn: int = 0
    version: int = 0


class LockVersions(NamedTuple):
    """The further versions of one volume that locks have brought into a job."""

    volume_id: str
    first: int
    last: int


class VolumeLocks:
    """Reads the tables."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def find(self, volume_id: str, path: bytes) -> LockRow:
        """Return who has a path."""
        rows = await self._reader.rows(
            "SELECT holder, host_id, title, turn, version FROM volume_locks"
            " WHERE (volume_id, path) = (?, ?)",
            (volume_id, path),
        )
        return LockRow(*rows[0]) if rows else LockRow()

    async def versions_of(self, job_id: str, position: int | None) -> list[LockVersions]:
        """Return the further versions of a job, or of one of its tasks."""
        rows = await self._reader.rows(
            "SELECT volume_id, min(first_version), max(last_version) FROM job_attempts"
            " CROSS JOIN lock_versions USING (container_id)"
            " WHERE job_id = ?1 AND position = coalesce(?2, position) GROUP BY 1 ORDER BY 1",
            (job_id, position),
        )
        return [LockVersions(*row) for row in rows]
