"""The jobs that have spent most of their time on imports, for which ``explain`` suggests --warm."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable

import msgspec

from hostd.ids import ContainerId
from hostd.store.change import Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE job_import_times (       -- of the latest such attempt of each job
    job_id     TEXT PRIMARY KEY,
    import_us  INTEGER NOT NULL,      -- spent on the leading imports of installed packages
    run_us     INTEGER NOT NULL       -- from the start of its command to the end
) STRICT;
CREATE TRIGGER import_times_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM job_import_times WHERE job_id = old.id;
END;
"""
DOMAIN = Domain(tables=TABLES, commands={})


class ImportTime(msgspec.Struct, frozen=True, array_like=True):
    """What a host has measured of one attempt."""

    container_id: ContainerId
    import_us: int
    run_us: int


def record_import_times(db: sqlite3.Connection, times: Iterable[ImportTime]) -> None:
    """Store what a host has reported."""
    for each in times:
        db.execute(
            "INSERT OR REPLACE INTO job_import_times"
            " SELECT job.id, ?2, ?3 FROM job_attempts a JOIN jobs job ON job.id = a.job_id"
            " WHERE container_id = ?1",
            msgspec.structs.astuple(each),
        )


class JobImportTimes:
    """Reads the table."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of(self, job_id: str) -> tuple[int, int] | None:
        """Return the microseconds of a job's imports and of its run, if imports took most."""
        sql = "SELECT import_us, run_us FROM job_import_times WHERE job_id = ?"
        rows = await self._reader.rows(sql, (job_id,))
        return (rows[0][0], rows[0][1]) if rows else None
