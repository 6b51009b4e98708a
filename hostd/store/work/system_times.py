"""How much of an attempt's processor time was spent in the kernel, which ``sacct`` shows."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Collection, Iterable

from hostd.ids import ContainerId
from hostd.store.change import Domain
from hostd.store.reading import Reader
from hostd.store.versions import version_of

SCHEMA = 8
TABLES = """
CREATE TABLE system_times (
    container_id  TEXT PRIMARY KEY,   -- job_attempts.container_id
    system_s      REAL NOT NULL       -- a part of its cpu_s
) STRICT;
CREATE TRIGGER system_time_goes_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM system_times WHERE container_id = old.container_id;
END;
"""
DOMAIN = Domain(tables=TABLES, commands={}, since=SCHEMA)


def record_system_times(db: sqlite3.Connection, times: Iterable[tuple[ContainerId, float]]) -> None:
    """Store the times of attempts that are about to be ended."""
    if version_of(db) >= SCHEMA:  # Until then, hosts of an earlier release apply the same command.
        db.executemany(
            "INSERT OR REPLACE INTO system_times SELECT container_id, ?2 FROM job_attempts"
            " WHERE container_id = ?1 AND ended_at_us = 0",
            times,
        )


class SystemTimes:
    """Reads the table."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of(self, container_ids: Collection[ContainerId]) -> dict[str, float]:
        """Return the seconds of those attempts for which they are known."""
        sql = "SELECT * FROM system_times WHERE container_id IN (SELECT value FROM json_each(?))"
        rows = await self._reader.rows(sql, (json.dumps(list(container_ids)),))
        return {row[0]: row[1] for row in rows}
