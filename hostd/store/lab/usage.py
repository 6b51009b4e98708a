"""How much of the lab each owner has held lately, and how long jobs have taken."""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.model.jobs import JobTerms
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE usage (
    owner   TEXT PRIMARY KEY,   -- as in owners; empty: the work that is everybody's
    share   REAL NOT NULL,      -- decayed mean of the fraction of the lab that was held
    at_us   INTEGER NOT NULL    -- until when it is counted; the same in all rows
) STRICT, WITHOUT ROWID;
"""


class RecordUsage(Change, frozen=True, kw_only=True):
    """The usage of all owners is this."""

    shares: dict[str, float]


def _record(db: sqlite3.Connection, _index: int, command: RecordUsage) -> None:
    db.execute("DELETE FROM usage")
    rows = ((owner, share, command.at_us) for owner, share in command.shares.items())
    db.executemany("INSERT INTO usage VALUES (?, ?, ?)", rows)


DOMAIN = Domain(tables=TABLES, commands={RecordUsage: _record})


class UsageRecords:
    """Reads the table."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def latest(self) -> tuple[dict[str, float], int]:
        """The share of each owner, and until when it is counted; 0 without any."""
        rows = await self._reader.rows("SELECT owner, share, at_us FROM usage")
        return {row[0]: row[1] for row in rows}, rows[0][2] if rows else 0

    async def durations(self, limit: int) -> list[tuple[str, str, str, JobTerms, int]]:
        """Id, name, owner, terms and duration (µs) of the last attempts that succeeded."""
        rows = await self._reader.rows(
            "SELECT id, name, owner, terms, attempt.ended_at_us - attempt.started_at_us"
            " FROM job_attempts AS attempt CROSS JOIN jobs ON id = job_id"
            " WHERE attempt.outcome = 'succeeded' AND rank = 0"
            " ORDER BY attempt.rowid DESC LIMIT ?",
            (limit,),
        )
        decode = msgspec.json.Decoder(JobTerms).decode
        return [(row[0], row[1], row[2], decode(row[3]), row[4]) for row in reversed(rows)]
