"""Remembers the names that hosts have had, so that work which names one still finds its host.

A former name holds until another host takes it. ``RecordHost`` is older than this table, so it
writes here only once the state has the table's schema.
"""

from __future__ import annotations

import sqlite3

from hostd.store.change import Domain

TABLES = """
CREATE TABLE former_host_names (
    name     TEXT PRIMARY KEY,
    host_id  TEXT NOT NULL      -- the last host that has had the name
) STRICT, WITHOUT ROWID;
"""
DOMAIN = Domain(tables=TABLES, commands={})


def record_name(db: sqlite3.Connection, host_id: str, name: str) -> None:
    """Note that a host is about to get a name."""
    sql = "INSERT OR REPLACE INTO former_host_names SELECT name, id FROM hosts WHERE id = ?"
    db.execute(sql, (host_id,))
    db.execute("DELETE FROM former_host_names WHERE name = ?", (name,))
