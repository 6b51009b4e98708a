"""Adds the tables of the locks on versioned volumes. Releases up to 0.7.0 shared no such lock."""

from __future__ import annotations

import sqlite3
from typing import Final

from hostd.migrations.sql import run_script

_TABLES: Final = """
CREATE TABLE volume_locks (
    volume_id  TEXT NOT NULL,
    path       BLOB NOT NULL,
    holder     TEXT NOT NULL,
    host_id    TEXT NOT NULL,
    title      TEXT NOT NULL,
    turn       INTEGER NOT NULL,
    version    INTEGER NOT NULL,
    at_us      INTEGER NOT NULL,
    PRIMARY KEY (volume_id, path)
) STRICT, WITHOUT ROWID;
CREATE INDEX volume_locks_by_holder ON volume_locks (holder, volume_id, at_us);
CREATE TRIGGER locks_go_with_volume AFTER DELETE ON objects WHEN old.kind = 'volume' BEGIN
    DELETE FROM volume_locks WHERE volume_id = old.id;
END;

CREATE TABLE lock_versions (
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


def migrate(db: sqlite3.Connection) -> None:
    """Create the tables."""
    run_script(db, _TABLES)
