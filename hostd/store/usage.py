"""How much of the lab each owner has held lately (``scheduler/fair_share.py``)."""

from __future__ import annotations

import sqlite3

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


DOMAIN = Domain(tables=TABLES, commands={RecordUsage: _record}, since=3)


class UsageRecords:
    """Reads the table."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def latest(self) -> tuple[dict[str, float], int]:
        """The share of each owner, and until when it is counted; 0 without any."""
        rows = await self._reader.rows("SELECT owner, share, at_us FROM usage")
        return {row[0]: row[1] for row in rows}, rows[0][2] if rows else 0
