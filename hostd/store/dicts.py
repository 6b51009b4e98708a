"""Dicts: entries whose keys are bytes that clients make and whose values nobody here opens."""

from __future__ import annotations

import sqlite3

from hostd.model import DictEntry, DictPage, Value
from hostd.store import objects, replies
from hostd.store.change import Change, Domain
from hostd.store.engine.deferred_deletions import deferring
from hostd.store.objects import CONTENT_ID
from hostd.store.reading import Reader

PAGE_ENTRIES = 1_000
PAGE_BYTES = 4 * 2**20

TABLES = f"""
CREATE TABLE dict_entries (
    position    INTEGER PRIMARY KEY,   -- order of insertion
    dict_id     TEXT NOT NULL,         -- objects.content_id
    key         BLOB NOT NULL,         -- the canonical pickle of the key
    data        BLOB NOT NULL,         -- the pickle of the value, unless it is a blob
    blob        TEXT                   -- blake3:…, the blob with the value
) STRICT;
CREATE UNIQUE INDEX dict_entries_by_key ON dict_entries (dict_id, key);
CREATE INDEX dict_entries_by_dict ON dict_entries (dict_id, position);
CREATE INDEX dict_entries_by_blob ON dict_entries (blob) WHERE blob IS NOT NULL;
CREATE TRIGGER dict_entries_go AFTER DELETE ON objects WHEN old.kind = 'dict' BEGIN
    {deferring("dict", "old.content_id")};
END;

CREATE TABLE dict_lengths (
    dict_id  TEXT PRIMARY KEY,         -- objects.content_id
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
"""  # noqa: S608 - constants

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


# --- what they do ---------------------------------------------------------------------------------

_ADD = "INSERT INTO dict_entries (dict_id, key, data, blob) VALUES (?, ?, ?, ?) ON CONFLICT DO "
_REPLACE = "UPDATE SET data = excluded.data, blob = excluded.blob"


def _put(db: sqlite3.Connection, _index: int, command: PutEntries) -> int:
    content_id = objects.require(db, command.dict_id, "dict")
    done = replies.recall(db, command.request_id, int)
    if done is not None:
        return done
    written = db.executemany(
        _ADD + ("NOTHING" if command.only_absent else _REPLACE),
        [(content_id, e.key, e.value.data, e.value.blob) for e in command.entries],
    ).rowcount
    replies.remember(db, command.request_id, command.at_us, written)
    return written


def _pop(db: sqlite3.Connection, _index: int, command: PopEntry) -> Value | None:
    content_id = objects.require(db, command.dict_id, "dict")
    done = replies.recall(db, command.request_id, Value)
    if done is not None:
        return done
    row = db.execute(
        "DELETE FROM dict_entries WHERE dict_id = ? AND key = ? RETURNING data, blob",
        (content_id, command.key),
    ).fetchone()
    if row is None:
        return None
    value = Value(data=row[0], blob=row[1])
    blobs = [value.blob] if value.blob else []
    replies.remember(db, command.request_id, command.at_us, value, blobs)
    return value


def _clear(db: sqlite3.Connection, index: int, command: ClearDict) -> int:
    content_id = objects.require(db, command.dict_id, "dict")
    found = db.execute("SELECT entries FROM dict_lengths WHERE dict_id = ?", (content_id,))
    if (row := found.fetchone()) is None:
        return 0
    objects.replace_content(db, index, content_id, "dict")
    return int(row[0])


DOMAIN = Domain(
    tables=TABLES,
    commands={
        PutEntries: _put,
        PopEntry: _pop,
        ClearDict: _clear,
    },
)


# --- queries --------------------------------------------------------------------------------------


class Dicts:
    """What dicts hold."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def value(self, dict_id: str, key: bytes) -> Value | None:
        """The value of the entry with this key."""
        sql = f"SELECT data, blob FROM dict_entries WHERE dict_id = {CONTENT_ID} AND key = ?"  # noqa: S608
        rows = await self._reader.rows(sql, (dict_id, key))
        return Value(data=rows[0][0], blob=rows[0][1]) if rows else None

    async def length(self, dict_id: str) -> int:
        """How many entries there are."""
        sql = f"SELECT entries FROM dict_lengths WHERE dict_id = {CONTENT_ID}"  # noqa: S608
        rows = await self._reader.rows(sql, (dict_id,))
        return int(rows[0][0]) if rows else 0

    async def page(self, dict_id: str, *, after: int, values: bool) -> DictPage:
        """Entries behind a position, about 4 MiB at most."""
        columns = "data, blob" if values else "x'', NULL"
        rows = await self._reader.rows(
            f"SELECT position, key, {columns} FROM (SELECT *, sum(length(data) + length(key))"  # noqa: S608 - two constants
            " OVER (ORDER BY position) - length(data) AS before FROM (SELECT * FROM dict_entries"
            f" WHERE dict_id = {CONTENT_ID} AND position > ? ORDER BY position LIMIT ?))"
            " WHERE before < ? ORDER BY position",
            (dict_id, after, PAGE_ENTRIES, PAGE_BYTES),
        )
        entries = [DictEntry(key=row[1], value=Value(data=row[2], blob=row[3])) for row in rows]
        return DictPage(entries=entries, next=rows[-1][0] if rows else None)
