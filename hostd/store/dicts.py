"""Dicts: entries whose keys are bytes that clients make and whose values nobody here opens.

An entry that was neither written nor read for seven days is gone: reads leave it out from that
moment, and a later command deletes it. Reads note themselves at most once a day.
"""

from __future__ import annotations

import sqlite3
from dataclasses import dataclass

from hostd.model import DictEntry, DictPage, Value
from hostd.store import objects, replies
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

UNUSED_US_MAX = 7 * 86_400 * 1_000_000
"""Modal's figure."""
NOTED_US = 86_400 * 1_000_000
PAGE_ENTRIES = 1_000
PAGE_BYTES = 4 * 2**20

TABLES = """
CREATE TABLE dict_entries (
    position    INTEGER PRIMARY KEY,   -- order of insertion
    dict_id     TEXT NOT NULL,         -- objects.id
    key         BLOB NOT NULL,         -- the canonical pickle of the key
    data        BLOB NOT NULL,         -- the pickle of the value, unless it is a blob
    blob        TEXT,                  -- blake3:…, the blob with the value
    used_at_us  INTEGER NOT NULL       -- when it was written, or read (to a day)
) STRICT;
CREATE UNIQUE INDEX dict_entries_by_key ON dict_entries (dict_id, key);
CREATE INDEX dict_entries_by_dict ON dict_entries (dict_id, position);
CREATE INDEX dict_entries_by_use ON dict_entries (used_at_us);
CREATE INDEX dict_entries_by_blob ON dict_entries (blob) WHERE blob IS NOT NULL;
CREATE TRIGGER dict_entries_go AFTER DELETE ON objects WHEN old.kind = 'dict' BEGIN
    DELETE FROM dict_entries WHERE dict_id = old.id;
END;

CREATE TABLE dict_lengths (
    dict_id  TEXT PRIMARY KEY,         -- objects.id
    entries  INTEGER NOT NULL          -- its rows in dict_entries; a dict without any has no row
) STRICT, WITHOUT ROWID;
CREATE TRIGGER dict_lengths_grow AFTER INSERT ON dict_entries BEGIN
    INSERT INTO dict_lengths VALUES (new.dict_id, 1)
        ON CONFLICT (dict_id) DO UPDATE SET entries = entries + 1;
END;
CREATE TRIGGER dict_lengths_shrink AFTER DELETE ON dict_entries BEGIN
    UPDATE dict_lengths SET entries = entries - 1 WHERE dict_id = old.dict_id;
    DELETE FROM dict_lengths WHERE dict_id = old.dict_id AND entries = 0;
END;
"""

# --- commands -------------------------------------------------------------------------------------


class PutEntries(Change, frozen=True, kw_only=True):
    """Set entries; its proposer learns how many were written. Rejected when the dict is absent."""

    dict_id: str
    entries: tuple[DictEntry, ...]
    only_absent: bool = False
    request_id: str


class PopEntry(Change, frozen=True, kw_only=True):
    """Take an entry out; its proposer learns the value, or None."""

    dict_id: str
    key: bytes
    request_id: str


class ClearDict(Change, frozen=True, kw_only=True):
    """Drop every entry."""

    dict_id: str


class NoteEntryRead(Change, frozen=True, kw_only=True):
    """An entry is still in use."""

    dict_id: str
    key: bytes


class DropUnusedEntries(Change, frozen=True, kw_only=True):
    """Drop what was not used for seven days."""


# --- what they do ---------------------------------------------------------------------------------

_SET = """
INSERT INTO dict_entries (dict_id, key, data, blob, used_at_us) VALUES (?, ?, ?, ?, ?)
ON CONFLICT (dict_id, key) DO UPDATE
SET data = excluded.data, blob = excluded.blob, used_at_us = excluded.used_at_us
"""


def _put(db: sqlite3.Connection, _index: int, command: PutEntries) -> int:
    objects.require(db, command.dict_id, "dict")
    done = replies.recall(db, command.request_id, int)
    if done is not None:
        return done
    unused_since = command.at_us - UNUSED_US_MAX
    written = 0
    for entry in command.entries:
        row = (command.dict_id, entry.key, entry.value.data, entry.value.blob, command.at_us)
        # What expired is absent, although it may still lie there.
        rule = " WHERE used_at_us < ?" if command.only_absent else ""
        written += db.execute(_SET + rule, (*row, unused_since) if rule else row).rowcount
    replies.remember(db, command.request_id, command.at_us, written)
    return written


def _pop(db: sqlite3.Connection, _index: int, command: PopEntry) -> Value | None:
    objects.require(db, command.dict_id, "dict")
    done = replies.recall(db, command.request_id, Value)
    if done is not None:
        return done
    row = db.execute(
        "DELETE FROM dict_entries WHERE dict_id = ? AND key = ? AND used_at_us >= ?"
        " RETURNING data, blob",
        (command.dict_id, command.key, command.at_us - UNUSED_US_MAX),
    ).fetchone()
    if row is None:
        return None
    value = Value(data=row[0], blob=row[1])
    blobs = [value.blob] if value.blob else []
    replies.remember(db, command.request_id, command.at_us, value, blobs)
    return value


def _clear(db: sqlite3.Connection, _index: int, command: ClearDict) -> int:
    objects.require(db, command.dict_id, "dict")
    return db.execute("DELETE FROM dict_entries WHERE dict_id = ?", (command.dict_id,)).rowcount


def _note_read(db: sqlite3.Connection, _index: int, command: NoteEntryRead) -> None:
    db.execute(
        "UPDATE dict_entries SET used_at_us = ?1"
        " WHERE dict_id = ?2 AND key = ?3 AND used_at_us < ?1 AND used_at_us >= ?4",
        (command.at_us, command.dict_id, command.key, command.at_us - UNUSED_US_MAX),
    )


def _drop_unused(db: sqlite3.Connection, _index: int, command: DropUnusedEntries) -> int:
    return db.execute(
        "DELETE FROM dict_entries WHERE used_at_us < ?", (command.at_us - UNUSED_US_MAX,)
    ).rowcount


DOMAIN = Domain(
    tables=TABLES,
    commands={
        PutEntries: _put,
        PopEntry: _pop,
        ClearDict: _clear,
        NoteEntryRead: _note_read,
        DropUnusedEntries: _drop_unused,
    },
)


# --- queries --------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class FoundEntry:
    """The value of an entry, and when its use was noted last."""

    value: Value
    used_at_us: int


class Dicts:
    """What dicts hold. Every query leaves out what has expired at ``now_us``."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def entry(self, dict_id: str, key: bytes, *, now_us: int) -> FoundEntry | None:
        """The entry with this key."""
        rows = await self._reader.rows(
            "SELECT data, blob, used_at_us FROM dict_entries"
            " WHERE dict_id = ? AND key = ? AND used_at_us >= ?",
            (dict_id, key, now_us - UNUSED_US_MAX),
        )
        return FoundEntry(Value(data=rows[0][0], blob=rows[0][1]), rows[0][2]) if rows else None

    async def length(self, dict_id: str, *, now_us: int) -> int:
        """How many entries there are; it counts only those that wait to be dropped."""
        rows = await self._reader.rows(
            "SELECT coalesce((SELECT entries FROM dict_lengths WHERE dict_id = ?1), 0) - count(*)"
            " FROM dict_entries INDEXED BY dict_entries_by_use"
            " WHERE used_at_us < ?2 AND dict_id = ?1",
            (dict_id, now_us - UNUSED_US_MAX),
        )
        return int(rows[0][0])

    async def page(self, dict_id: str, *, after: int, values: bool, now_us: int) -> DictPage:
        """Entries behind a position, about 4 MiB at most."""
        columns = "data, blob" if values else "x'', NULL"
        rows = await self._reader.rows(
            f"SELECT position, key, {columns} FROM (SELECT *, sum(length(data) + length(key))"  # noqa: S608 - two constants
            " OVER (ORDER BY position) - length(data) AS before FROM (SELECT * FROM dict_entries"
            " WHERE dict_id = ? AND position > ? AND used_at_us >= ? ORDER BY position LIMIT ?))"
            " WHERE before < ? ORDER BY position",
            (dict_id, after, now_us - UNUSED_US_MAX, PAGE_ENTRIES, PAGE_BYTES),
        )
        entries = [DictEntry(key=row[1], value=Value(data=row[2], blob=row[3])) for row in rows]
        return DictPage(entries=entries, next=rows[-1][0] if rows else None)

    async def has_unused(self, now_us: int) -> bool:
        """Whether ``DropUnusedEntries`` would delete something."""
        sql = "SELECT 1 FROM dict_entries WHERE used_at_us < ? LIMIT 1"
        return bool(await self._reader.rows(sql, (now_us - UNUSED_US_MAX,)))
