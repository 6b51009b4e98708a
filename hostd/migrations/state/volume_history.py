"""Lets a volume's history have gaps and authors, also if the volume is deleted at present."""

from __future__ import annotations

import json
import sqlite3


def migrate(db: sqlite3.Connection) -> None:
    """Add the columns ``follows_gap`` and ``author`` to all versions."""
    db.execute("ALTER TABLE volume_versions ADD COLUMN follows_gap INTEGER NOT NULL DEFAULT 0")
    db.execute("ALTER TABLE volume_versions ADD COLUMN author TEXT NOT NULL DEFAULT ''")
    db.execute("ALTER TABLE retired_versions ADD COLUMN author TEXT NOT NULL DEFAULT ''")
    for volume_id, text in db.execute("SELECT id, versions FROM deleted_volumes").fetchall():
        versions = json.dumps([[*row, 0, ""] for row in json.loads(text)], separators=(",", ":"))
        db.execute("UPDATE deleted_volumes SET versions = ? WHERE id = ?", (versions, volume_id))
