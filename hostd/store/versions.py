"""The schema version of the replicated state, and the command that raises it."""

from __future__ import annotations

import sqlite3

from hostd.store.change import Change, Domain


class RaiseSchema(Change, frozen=True, kw_only=True):
    """All hosts know this schema version. An older hostd cannot open the state from here on."""

    version: int


def version_of(db: sqlite3.Connection) -> int:
    """The schema version of an open state database; 0 for a new file."""
    return int(db.execute("PRAGMA user_version").fetchone()[0])


_SPARE_PRESENT_VERSIONS = """
INSERT OR IGNORE INTO unlimited_versions SELECT volume_id, max(version) FROM (
    SELECT volume_id, version FROM volume_versions UNION ALL
    SELECT d.id, json_extract(v.value, '$[1]') FROM deleted_volumes d, json_each(d.versions) v
) GROUP BY volume_id
"""
"""No limit in bytes applied when these were stored (``files/history_limit.py``)."""


def _raise_schema(db: sqlite3.Connection, _index: int, command: RaiseSchema) -> None:
    if version_of(db) < 8 <= command.version:
        db.execute(_SPARE_PRESENT_VERSIONS)
    if command.version > version_of(db):
        db.execute(f"PRAGMA user_version = {command.version:d}")


DOMAIN = Domain(tables="", commands={RaiseSchema: _raise_schema}, since=3)
