"""Attempts: each time that a piece of work ran, where, and how it ended; and the hosts' patience.

An open attempt tells a new leader that the work may still run on that host. Work is named by an id
and a position, so the table serves whatever has attempts: a call and its input, a job and its
index. Work that only waits has no row.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from typing import Any

import msgspec

from hostd.ids import CallId, ContainerId, HostId
from hostd.model.calls import AttemptOutcome
from hostd.store.change import Change, Domain
from hostd.store.files.fences import Fence, Writer, record_fences, record_writers
from hostd.store.files.volume_writers import WriterChange, record_changes
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE attempts (
    number         INTEGER PRIMARY KEY,  -- order in which they were recorded
    work_id        TEXT NOT NULL,        -- fc-…, as its caller began it
    position       INTEGER NOT NULL,     -- of the input, from 0
    token          INTEGER NOT NULL,     -- under which the container knows this attempt
    host_id        TEXT NOT NULL,
    container_id   TEXT NOT NULL,
    created_at_us  INTEGER NOT NULL,     -- of the work
    started_at_us  INTEGER NOT NULL,
    is_exclusive   INTEGER NOT NULL,     -- 1: the work must never run twice at once
    usual_s        REAL,                 -- lowers the host's least patience; NULL: does not
    ended_at_us    INTEGER NOT NULL,     -- 0: it is open
    outcome        TEXT NOT NULL,        -- model.AttemptOutcome
    reason         TEXT NOT NULL,        -- why it ended so, in a sentence
    UNIQUE (work_id, position, token)
) STRICT;
CREATE INDEX attempts_by_end ON attempts (ended_at_us);
CREATE INDEX attempts_without_success ON attempts (work_id, position) WHERE outcome != 'succeeded';

CREATE TABLE host_patience (
    host_id  TEXT PRIMARY KEY,           -- a host without a row may run work that is not on record
    boot_id  TEXT NOT NULL,              -- of its kernel
    min_s    REAL NOT NULL,              -- its runtime.patience_min_s
    max_s    REAL NOT NULL               -- its runtime.patience_max_s
) STRICT;
"""


class AttemptRow(msgspec.Struct, frozen=True, array_like=True):
    """One attempt; fields as the columns of the table."""

    work_id: str
    position: int
    token: int
    host_id: HostId
    container_id: ContainerId
    created_at_us: int
    started_at_us: int
    is_exclusive: bool = False
    usual_s: float | None = None
    ended_at_us: int = 0
    outcome: AttemptOutcome = "running"
    reason: str = ""

    @property
    def input_id(self) -> str:
        """The work and its position, as containers know them."""
        return f"{self.work_id}:{self.position}"


class HostPatienceRow(msgspec.Struct, frozen=True, array_like=True):
    """What a host told its leader last; fields as the columns of the table."""

    host_id: HostId
    boot_id: str
    min_s: float
    max_s: float


class RecordAttempts(Change, frozen=True, kw_only=True):
    """Add attempts and hosts. An attempt that is there already takes the end that is given."""

    attempts: tuple[AttemptRow, ...] = ()
    hosts: tuple[HostPatienceRow, ...] = ()
    fences: tuple[Fence, ...] = ()
    writers: tuple[Writer, ...] = ()
    volume_writers: tuple[WriterChange, ...] = ()
    call_versions: tuple[tuple[CallId, int], ...] = ()
    """Durable calls that have begun, each with the version of its app."""


class EndAttempts(Change, frozen=True, kw_only=True):
    """End the open attempts of a host: it has stopped its containers, or is declared lost."""

    host_id: HostId
    outcome: AttemptOutcome
    reason: str


_COLUMNS = ", ".join(AttemptRow.__struct_fields__)
_UPSERT = f"""
INSERT INTO attempts ({_COLUMNS}) VALUES ({", ".join("?" * len(AttemptRow.__struct_fields__))})
ON CONFLICT (work_id, position, token) DO UPDATE
SET ended_at_us = excluded.ended_at_us, outcome = excluded.outcome, reason = excluded.reason
"""  # noqa: S608 - constants


def record_call_versions(db: sqlite3.Connection, versions: Iterable[tuple[CallId, int]]) -> None:
    """Note on which version of its app each of these durable calls has begun."""
    db.executemany("UPDATE calls SET version = ?2 WHERE id = ?1", versions)


def _record(db: sqlite3.Connection, _index: int, command: RecordAttempts) -> None:
    record_call_versions(db, command.call_versions)
    record_fences(db, command.fences)
    record_writers(db, command.writers)
    record_changes(db, command.volume_writers)
    db.executemany(_UPSERT, map(msgspec.structs.astuple, command.attempts))
    db.executemany(
        "INSERT OR REPLACE INTO host_patience VALUES (?, ?, ?, ?)",
        map(msgspec.structs.astuple, command.hosts),
    )


def _end(db: sqlite3.Connection, _index: int, command: EndAttempts) -> None:
    if command.outcome == "lost":
        sql = "SELECT container_id, token FROM attempts WHERE ended_at_us = 0 AND host_id = ?"
        rows = db.execute(f"{sql} ORDER BY number", (command.host_id,)).fetchall()
        record_fences(db, [Fence(*row) for row in rows])
    db.execute(
        "UPDATE attempts SET ended_at_us = ?, outcome = ?, reason = ?"
        " WHERE ended_at_us = 0 AND host_id = ?",
        (command.at_us, command.outcome, command.reason, command.host_id),
    )


DOMAIN = Domain(tables=TABLES, commands={RecordAttempts: _record, EndAttempts: _end})


class AttemptRecords:
    """What the state knows about attempts. All lists are in the order of recording."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def open(self) -> list[AttemptRow]:
        """The attempts that have not ended."""
        return await self._select("ended_at_us = 0")

    async def of_unfinished(self) -> list[AttemptRow]:
        """All attempts of inputs that have an open one, or are durable and without a result."""
        return await self._select(
            "(work_id, position) IN ("
            " SELECT work_id, position FROM attempts WHERE outcome != 'succeeded' AND ("
            "  ended_at_us = 0 OR EXISTS ("
            "   SELECT 1 FROM call_inputs AS input JOIN calls ON calls.id = input.call_id"
            "   WHERE call_id = work_id AND input.position = attempts.position"
            "   AND status IS NULL AND calls.ended_at_us = 0)))"
        )

    async def of_inputs(self, inputs: Iterable[tuple[str, int]]) -> list[AttemptRow]:
        """All attempts of these pairs of work id and position."""
        return await self._select(
            "(work_id, position) IN (SELECT json_extract(value, '$[0]'),"
            " json_extract(value, '$[1]') FROM json_each(?))",
            msgspec.json.encode(list(inputs)).decode(),
        )

    async def of_work(self, work_id: str, *, positions_max: int) -> list[AttemptRow]:
        """The attempts of its first inputs, and of the first that have one without success."""
        first = "SELECT DISTINCT position FROM attempts WHERE work_id = ?1"
        return await self._select(
            f"work_id = ?1 AND position IN (SELECT * FROM ({first} ORDER BY 1 LIMIT ?2)"  # noqa: S608
            f" UNION SELECT * FROM ({first} AND outcome != 'succeeded' ORDER BY 1 LIMIT ?2))",
            work_id,
            positions_max,
        )

    async def containers_of(self, tokens: list[int]) -> dict[int, ContainerId]:
        """Which containers got the attempts with these tokens."""
        where, among = "token IN (SELECT value FROM json_each(?))", msgspec.json.encode(tokens)
        rows = await self._select(where, among.decode()) if tokens else []
        return {row.token: row.container_id for row in rows}

    async def hosts(self) -> list[HostPatienceRow]:
        """The hosts whose long work is on record."""
        rows = await self._reader.rows("SELECT * FROM host_patience")
        return [HostPatienceRow(*row) for row in rows]

    async def _select(self, where: str, *parameters: Any) -> list[AttemptRow]:
        sql = f"SELECT {_COLUMNS} FROM attempts WHERE {where} ORDER BY number"  # noqa: S608 - constants
        rows = await self._reader.rows(sql, parameters)
        return [msgspec.convert(tuple(row), AttemptRow, strict=False) for row in rows]
