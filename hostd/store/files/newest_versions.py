"""Keeps the number of each volume's newest version in memory, where every call can ask for it."""

from __future__ import annotations

import sqlite3
from typing import Final

_TRIGGER: Final = """
CREATE TEMP TRIGGER IF NOT EXISTS note_version_{event} AFTER {event} ON main.volume_versions
BEGIN SELECT note_changed_volume({row}.volume_id); END
"""


class NewestVersions:
    """The store's writing thread updates this, and any thread may call ``of``."""

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}
        self._changed: set[str] = set()

    def of(self, volume_id: str) -> int:
        """Return the newest version as of the last applied command, or 0 if there is none."""
        return self._numbers.get(volume_id, 0)

    def load(self, db: sqlite3.Connection) -> None:
        """Read all volumes of a state, and notice which of them this connection changes."""
        db.create_function("note_changed_volume", 1, self._changed.add)
        db.execute(_TRIGGER.format(event="INSERT", row="new"))
        db.execute(_TRIGGER.format(event="DELETE", row="old"))
        sql = "SELECT volume_id, max(version) FROM volume_versions GROUP BY volume_id"
        self._numbers = dict(db.execute(sql))

    def update(self, db: sqlite3.Connection) -> None:
        """Read those volumes again that a transaction has changed, or has tried to change."""
        sql = "SELECT max(version) FROM volume_versions WHERE volume_id = ?"
        while self._changed:
            volume_id = self._changed.pop()
            if number := db.execute(sql, (volume_id,)).fetchone()[0]:
                self._numbers[volume_id] = number
            else:
                self._numbers.pop(volume_id, None)
