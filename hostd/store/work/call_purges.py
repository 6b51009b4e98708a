"""Deletes the results and artifacts of calls on request. The record of a durable call stays."""

from __future__ import annotations

import sqlite3
from typing import Final

import msgspec

from hostd.model.job_purges import PurgeableCall
from hostd.store.access.owners import OWNER
from hostd.store.artifacts import OWNERS_OF
from hostd.store.change import Change, Domain
from hostd.store.engine.deferred_deletions import deferring
from hostd.store.reading import Reader

_CHOSEN: Final = """(SELECT value FROM json_each(?)
    WHERE NOT EXISTS (SELECT 1 FROM calls WHERE calls.id = value AND +ended_at_us = 0))"""
_OF_OWNER: Final = f"""
WITH own AS (
    SELECT id, function, ended_at_us AS at_us FROM calls
    WHERE ended_at_us > 0 AND NOT is_expired AND {OWNER} = ?1
    UNION ALL
    -- A call that is not durable has only the record of its files' owners. Its maker comes first.
    SELECT id, '', at_us FROM (
        SELECT substr(call_id, length(?2) + 1) AS id, path, at_us, min(rowid) FROM artifacts
        WHERE blob = '' GROUP BY call_id
    ) WHERE path = ?1 AND id NOT IN (SELECT id FROM calls)
)
SELECT id, function, at_us,
    (SELECT coalesce(sum(size_bytes), 0) FROM artifacts WHERE call_id = own.id)
    + (SELECT coalesce(sum(value), 0) FROM call_inputs, json_each(sizes) WHERE call_id = own.id)
FROM own WHERE at_us BETWEEN ?3 AND ?4 ORDER BY at_us
"""  # noqa: S608 - constants


class PurgeCalls(Change, frozen=True, kw_only=True):
    """Delete the results and artifacts of these calls, unless they are open again."""

    ids: tuple[str, ...]


def _purge(db: sqlite3.Connection, _index: int, command: PurgeCalls) -> None:
    ids = (msgspec.json.encode(command.ids).decode(),)
    chosen = db.execute(f"SELECT value FROM {_CHOSEN}", ids).fetchall()  # noqa: S608
    db.executemany("UPDATE calls SET is_expired = 1 WHERE id = ?", chosen)
    db.executemany(deferring("artifacts", "?"), chosen)
    db.executemany(
        "DELETE FROM artifacts WHERE call_id = ?2 || ?1", [(*e, OWNERS_OF) for e in chosen]
    )


DOMAIN = Domain(tables="", commands={PurgeCalls: _purge})


class CallPurges:
    """Finds the calls that have something to purge."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of_owner(self, owner: str, since_us: int, until_us: int) -> list[PurgeableCall]:
        """Return a person's calls that have ended within a period, with the oldest first."""
        rows = await self._reader.rows(_OF_OWNER, (owner, OWNERS_OF, since_us, until_us))
        return [
            PurgeableCall(id=call_id, function=function, ended_at_us=at_us, size_bytes=size)
            for call_id, function, at_us, size in rows
        ]
