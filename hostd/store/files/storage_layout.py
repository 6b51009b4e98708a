"""The table that says which hosts own which partitions of the content."""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.ids import HostId
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE storage_layout (
    one     INTEGER PRIMARY KEY CHECK (one = 1),
    at_us   INTEGER NOT NULL,   -- when it was set
    layout  BLOB NOT NULL       -- Layout, as JSON
) STRICT;
"""


class Layout(msgspec.Struct, frozen=True, kw_only=True):
    """The owners of each partition, and what they were computed from."""

    replicas: int
    capacities: dict[HostId, int]
    """In bytes. A host with 0 owns nothing and stands in for nobody."""
    owners: tuple[tuple[HostId, ...], ...]
    is_counted: bool = False
    """The copies of all hosts were counted at least once. Until then no spare copy is dropped."""


class SetStorageLayout(Change, frozen=True, kw_only=True):
    """Replace the layout."""

    layout: Layout


def _set(db: sqlite3.Connection, _index: int, command: SetStorageLayout) -> None:
    text = msgspec.json.encode(command.layout, order="deterministic")
    db.execute("INSERT OR REPLACE INTO storage_layout VALUES (1, ?, ?)", (command.at_us, text))


DOMAIN = Domain(tables=TABLES, commands={SetStorageLayout: _set})


class StorageLayout:
    """Reads the table."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._text = b""
        self._layout: Layout | None = None

    async def get(self) -> Layout | None:
        """Return the layout: the same object for as long as it has not changed."""
        rows = await self._reader.rows("SELECT layout FROM storage_layout")
        if (text := rows[0][0] if rows else b"") != self._text:
            self._layout = msgspec.json.decode(text, type=Layout) if text else None
            self._text = text
        return self._layout
