"""Leases that keep a version of a volume, or a save of a job, while somebody reads it.

A lease names images, so the garbage collection of every host keeps their content (``mentions.py``).
All readers of one version share a lease, and it ends only by expiry or with its volume or job.
"""

from __future__ import annotations

import sqlite3
from typing import NamedTuple

from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE read_leases (
    subject        TEXT NOT NULL,     -- objects.id of a volume, or jobs.id
    name           TEXT NOT NULL,     -- what readers call this version
    content        TEXT NOT NULL,     -- the version's image, or a job's layers as JSON
    expires_at_us  INTEGER NOT NULL,
    PRIMARY KEY (subject, name)
) STRICT;
CREATE TRIGGER leases_go_with_volume AFTER DELETE ON objects BEGIN
    DELETE FROM read_leases WHERE subject = old.id;
END;
CREATE TRIGGER leases_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM read_leases WHERE subject = old.id;
END;
"""


class RenewReadLease(Change, frozen=True, kw_only=True):
    """Create a lease, or extend it."""

    subject: str
    name: str
    content: str
    expires_at_us: int


class DropExpiredReadLeases(Change, frozen=True, kw_only=True):
    """Delete the leases that nobody has renewed."""


def _renew(db: sqlite3.Connection, _index: int, lease: RenewReadLease) -> None:
    values = (lease.subject, lease.name, lease.content, lease.expires_at_us)
    db.execute("INSERT OR REPLACE INTO read_leases VALUES (?, ?, ?, ?)", values)


def _drop_expired(db: sqlite3.Connection, _index: int, command: DropExpiredReadLeases) -> None:
    db.execute("DELETE FROM read_leases WHERE expires_at_us < ?", (command.at_us,))


DOMAIN = Domain(
    tables=TABLES,
    commands={RenewReadLease: _renew, DropExpiredReadLeases: _drop_expired},
)


class LeaseRow(NamedTuple):
    """What a lease keeps, and until when."""

    content: str
    expires_at_us: int


class ReadLeases:
    """Finds leases."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def find(self, subject: str, name: str) -> LeaseRow | None:
        """Return a lease. One that has expired still keeps its content until it is deleted."""
        sql = "SELECT content, expires_at_us FROM read_leases WHERE (subject, name) = (?, ?)"
        return next(map(LeaseRow._make, await self._reader.rows(sql, (subject, name))), None)

    async def of(self, subject: str) -> dict[str, str]:
        """Return the content of each lease of a volume or job, by the lease's name."""
        sql = "SELECT name, content FROM read_leases WHERE subject = ?"
        return {row[0]: row[1] for row in await self._reader.rows(sql, (subject,))}

    async def has_expired(self, now_us: int) -> bool:
        """Return whether ``DropExpiredReadLeases`` would delete something."""
        sql = "SELECT 1 FROM read_leases WHERE expires_at_us < ? LIMIT 1"
        return bool(await self._reader.rows(sql, (now_us,)))
