"""The list of each versioned volume's open writers, for all kinds of work.

A container is listed from its placement until its host has made its last commit. Work that starts
asks the hosts of these writers for outstanding commits (``runtime/volumes/writers/``).

The commands of jobs and volumes are older than these tables, so they use them from their schema on.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

import msgspec

from hostd.ids import HostId
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE volume_writers (
    container_id  TEXT NOT NULL,
    volume_id     TEXT NOT NULL,
    host_id       TEXT NOT NULL,
    title         TEXT NOT NULL,                 -- the work as people know it, such as "job train"
    state         TEXT NOT NULL DEFAULT 'open',  -- WriterState
    PRIMARY KEY (container_id, volume_id)
) STRICT, WITHOUT ROWID;
CREATE INDEX volume_writers_by_volume ON volume_writers (volume_id);
CREATE TRIGGER writers_go_with_volume AFTER DELETE ON objects WHEN old.kind = 'volume' BEGIN
    DELETE FROM volume_writers WHERE volume_id = old.id;
END;
"""

WriterState = Literal["open", "ended", "lost"]
"""An open writer may still run. One that has ended may have a commit left, and so may one that the
leader has lost, but nobody waits for that while its host is away."""
WriterEvent = Literal["open", "ended", "lost", "closed"]

_EVENTS: Final[dict[WriterEvent, str]] = {
    "open": "UPDATE volume_writers SET state = 'open' WHERE",
    "ended": "UPDATE volume_writers SET state = 'ended' WHERE",
    "lost": "UPDATE volume_writers SET state = 'lost' WHERE",
    "closed": "DELETE FROM volume_writers WHERE state != 'open' AND",
}
_LIST: Final = """
INSERT OR IGNORE INTO volume_writers (container_id, volume_id, host_id, title)
SELECT ?1, id, ?2, ?3 FROM objects
WHERE id IN (SELECT value FROM json_each(?4)) AND id NOT IN (SELECT volume_id FROM live_volumes)
"""
_MOUNTS_OF_ATTEMPT: Final = """
SELECT a.host_id,
    coalesce('job ' || j.name, json_extract(o.needs, '$.held.kind') || ' '
        || coalesce(nullif(json_extract(o.needs, '$.held.name'), ''), a.container_id)),
    coalesce(json_extract(j.program, '$.mounts'), json_extract(o.needs, '$.mounts'), '[]')
FROM job_attempts a LEFT JOIN jobs j ON j.id = a.job_id
LEFT JOIN attempt_orders o ON o.container_id = a.container_id
WHERE a.container_id = ? AND a.ended_at_us = 0
"""


class WriterChange(msgspec.Struct, frozen=True, array_like=True):
    """Says what has happened to a writer. Only ``open`` has the last three fields."""

    container_id: str
    event: WriterEvent
    host_id: str = ""
    title: str = ""
    volume_ids: tuple[str, ...] = ()


class ChangeWriters(Change, frozen=True, kw_only=True):
    """Change the list of writers, in the order of the changes."""

    changes: tuple[WriterChange, ...] = ()


def record_changes(db: sqlite3.Connection, changes: Sequence[WriterChange]) -> None:
    """Apply changes to the list."""
    if not changes:
        return
    for each in changes:
        if each.volume_ids:
            db.execute(_LIST, (each.container_id, each.host_id, each.title, _json(each.volume_ids)))
        db.execute(f"{_EVENTS[each.event]} container_id = ?", (each.container_id,))


def list_attempts(db: sqlite3.Connection, container_ids: Sequence[str]) -> None:
    """List open attempts of jobs, sandboxes, shells and workspaces with their writable volumes."""
    if not container_ids:
        return
    for container_id in container_ids:
        for host_id, title, mounts in db.execute(_MOUNTS_OF_ATTEMPT, (container_id,)).fetchall():
            volume_ids = tuple(
                each["volume_id"]
                for each in msgspec.json.decode(mounts)
                if "volume_id" in each and not each.get("read_only")
            )
            if volume_ids:
                record_changes(db, [WriterChange(container_id, "open", host_id, title, volume_ids)])


def end_attempts(db: sqlite3.Connection, outcomes: Sequence[tuple[str, str]]) -> None:
    """Take attempts off the list. Those that were lost or have unsaved files stay for now."""
    if not outcomes:
        return
    for container_id, outcome in outcomes:
        # A host reports its unsaved directories before it reports the end of their writer.
        db.execute(
            "DELETE FROM volume_writers WHERE container_id = ?1 AND state = 'open' AND ?2 != 'lost'"
            " AND volume_id NOT IN"
            " (SELECT subject_id FROM unsaved_directories WHERE container_id = ?1)",
            (container_id, outcome),
        )
        db.execute(f"{_EVENTS['lost']} container_id = ?", (container_id,))


def _change(db: sqlite3.Connection, _index: int, command: ChangeWriters) -> None:
    record_changes(db, command.changes)


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()


DOMAIN = Domain(tables=TABLES, commands={ChangeWriters: _change})

_SELECT: Final = "SELECT container_id, volume_id, host_id, title, state FROM volume_writers"


class WriterRow(NamedTuple):
    """One container that can write to one volume."""

    container_id: str
    volume_id: str
    host_id: HostId
    title: str
    state: WriterState


class VolumeWriters:
    """Reads the tables."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def unsettled(self) -> list[WriterRow]:
        """Return the rows that must be closed as soon as their hosts confirm it."""
        return await self._select("state != 'open'")

    async def of_functions(self) -> list[WriterRow]:
        """Return the open writers that are no attempts of lasting work."""
        return await self._select(
            "state = 'open' AND container_id NOT IN"
            " (SELECT container_id FROM job_attempts WHERE NOT is_settled)"
        )

    async def _select(self, where: str, *values: object) -> list[WriterRow]:
        rows = await self._reader.rows(f"{_SELECT} WHERE {where}", values)
        return [WriterRow(*row) for row in rows]
