"""The saved logs of jobs' attempts. A row goes with its attempt, so a log lasts as long as its job.

A log is the attempt's file of JSON lines, compressed with zstd. A short one lies in its row, which
costs a short job no write besides the report of its end. A longer one is a blob, and is copied and
backed up as all content that the state names. A log's size includes the lines that rotation has
dropped, so that of two copies the later one is the longer one.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection
from typing import NamedTuple

import msgspec
from msgspec.structs import astuple

from hostd.ids import ContainerId, Digest, HostId
from hostd.store.change import Domain
from hostd.store.engine.deferred_deletions import is_deferred
from hostd.store.reading import Reader
from hostd.store.work import jobs

TABLES = """
CREATE TABLE job_logs (
    container_id  TEXT PRIMARY KEY,   -- job_attempts.container_id
    size_bytes    INTEGER NOT NULL,   -- before compression; 0: the attempt has printed nothing
    blob          TEXT,               -- blake3:…; NULL: the log is in the next column
    content       BLOB NOT NULL
) STRICT;
CREATE TRIGGER log_goes_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM job_logs WHERE container_id = old.container_id;
END;
"""


class SavedLog(msgspec.Struct, frozen=True, array_like=True):
    """The log of one attempt; fields as the columns of its table."""

    container_id: ContainerId
    size_bytes: int
    blob: Digest | None = None
    content: bytes = b""


class ReportJobLogs(jobs.ReportJobAttempts, frozen=True, kw_only=True):
    """A host's report, with logs. Of two logs of one attempt, the longer one counts."""

    logs: tuple[SavedLog, ...] = ()


def _report(db: sqlite3.Connection, index: int, command: ReportJobLogs) -> None:
    jobs.DOMAIN.commands[jobs.ReportJobAttempts](db, index, command)
    db.executemany(
        "INSERT INTO job_logs SELECT ?1, ?2, ?3, ?4 FROM job_attempts WHERE container_id = ?1"
        " ON CONFLICT DO UPDATE SET size_bytes = ?2, blob = ?3, content = ?4 WHERE size_bytes < ?2",
        map(astuple, command.logs),
    )


DOMAIN = Domain(tables=TABLES, commands={ReportJobLogs: _report})


class EndedLog(NamedTuple):
    """What the state knows about the log of an attempt that has ended."""

    container_id: str
    ended_at_us: int
    is_lost: bool
    """Its host was lost or rebooted while it ran."""
    saved: SavedLog | None


class LogPlace(NamedTuple):
    """Where the log of an attempt is to be found."""

    container_id: str
    host_id: HostId
    serial: int = 0
    """A later attempt has a higher number."""
    began_at_us: int = 0
    ended_at_us: int = 0
    is_lost: bool = False
    saved: SavedLog | None = None


class JobLogs:
    """Finds the saved logs."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def sizes(self, container_ids: Collection[str]) -> dict[str, int]:
        """Return the bytes of those of the containers' logs that are saved."""
        rows = await self._reader.rows(
            "SELECT container_id, size_bytes FROM job_logs"
            " WHERE container_id IN (SELECT value FROM json_each(?))",
            (msgspec.json.encode(list(container_ids)).decode(),),
        )
        return {row[0]: row[1] for row in rows}

    async def unknown_jobs(self, job_ids: Collection[str]) -> set[str]:
        """Return those of the jobs that the state does not have."""
        rows = await self._reader.rows(
            "SELECT value FROM json_each(?) WHERE value NOT IN (SELECT id FROM jobs)",
            (msgspec.json.encode(list(job_ids)).decode(),),
        )
        return {row[0] for row in rows}

    async def places(
        self,
        job_id: str,
        *,
        position: int | None,
        rank: int | None,
        container_id: str,
        after_serial: int = 0,
        also: Collection[str] = (),
    ) -> list[LogPlace]:
        """Return the matching attempts after a serial, and those in ``also``, the oldest first."""
        named = msgspec.json.encode(list(also)).decode()
        rows = await self._reader.rows(
            "SELECT container_id, host_id, a.rowid, began_at_us, ended_at_us, outcome = 'lost',"  # noqa: S608
            " size_bytes, blob, content FROM job_attempts a LEFT JOIN job_logs USING (container_id)"
            " WHERE job_id = ?1 AND position BETWEEN coalesce(?2, 0) AND coalesce(?2, 1e18)"
            f" AND NOT {is_deferred('job', '?1')}"
            " AND rank = coalesce(?3, rank) AND ?4 IN ('', container_id)"
            " AND (a.rowid > ?5 OR container_id IN (SELECT value FROM json_each(?6)))"
            " ORDER BY position, number",
            (job_id, position, rank, container_id, after_serial, named),
        )
        return [
            LogPlace._make(
                (*row[:5], bool(row[5]), None if row[6] is None else SavedLog(row[0], *row[6:]))
            )
            for row in rows
        ]

    async def of_job(
        self, job_id: str, *, position: int | None, rank: int | None, container_id: str
    ) -> list[EndedLog]:
        """Return the logs of the ended attempts that match, beginning with the last to end."""
        rows = await self._reader.rows(
            "SELECT container_id, ended_at_us, outcome = 'lost', size_bytes, blob, content"  # noqa: S608
            " FROM job_attempts LEFT JOIN job_logs USING (container_id)"
            " WHERE job_id = ?1 AND position BETWEEN coalesce(?2, 0) AND coalesce(?2, 1e18)"
            " AND rank = coalesce(?3, rank) AND ?4 IN ('', container_id) AND ended_at_us > 0"
            f" AND NOT {is_deferred('job', '?1')}"
            " AND (began_at_us > 0 OR size_bytes > 0) ORDER BY ended_at_us DESC",
            (job_id, position, rank, container_id),
        )
        return [
            EndedLog(
                row[0], row[1], bool(row[2]), None if row[3] is None else SavedLog(row[0], *row[3:])
            )
            for row in rows
        ]
