"""Lets a volume's history have gaps, also that of a volume which is deleted at present."""

from __future__ import annotations

import json
import sqlite3


def migrate(db: sqlite3.Connection) -> None:
    """Add the column ``follows_gap`` to all versions."""
    db.execute("ALTER TABLE volume_versions ADD COLUMN follows_gap INTEGER NOT NULL DEFAULT 0")
    for volume_id, text in db.execute("SELECT id, versions FROM deleted_volumes").fetchall():
        versions = json.dumps([[*row, 0] for row in json.loads(text)], separators=(",", ":"))
        db.execute("UPDATE deleted_volumes SET versions = ? WHERE id = ?", (versions, volume_id))
