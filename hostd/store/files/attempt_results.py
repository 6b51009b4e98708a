"""Names the stored curves of each attempt. A row goes with its attempt, and so with its job.

The command that reports them is older than this table, so it writes here only once the state has
the table's schema.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Final

from hostd.ids import ContainerId, ImageId
from hostd.store.change import Domain
from hostd.store.reading import Reader

NO_RESULTS: Final = ImageId("")
"""This takes an image's place if the attempt was read to its end, and has no metrics."""
TABLES = """
CREATE TABLE attempt_results (
    container_id  TEXT PRIMARY KEY,
    image_id      TEXT NOT NULL      -- im-…: as jobs/results/stored.py writes it
) STRICT, WITHOUT ROWID;
CREATE TRIGGER attempt_results_go_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM attempt_results WHERE container_id = old.container_id;
END;
"""
DOMAIN = Domain(tables=TABLES, commands={})


def record_results(db: sqlite3.Connection, results: Sequence[tuple[ContainerId, ImageId]]) -> None:
    """Store what a host has reported."""
    if results:
        db.executemany(
            "INSERT OR REPLACE INTO attempt_results"
            " SELECT container_id, ?2 FROM job_attempts WHERE container_id = ?1",
            results,
        )


class AttemptResults:
    """Reads the table."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of(self, container_id: str) -> ImageId | None:
        """Return the image with an attempt's results, if it has saved any."""
        sql = "SELECT image_id FROM attempt_results WHERE container_id = ?"
        rows = await self._reader.rows(sql, (container_id,))
        return ImageId(rows[0][0]) if rows else None
