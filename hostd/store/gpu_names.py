"""What names of GPUs mean in this cluster, as operators have set it."""

from __future__ import annotations

import sqlite3

from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE gpu_names (
    name   TEXT PRIMARY KEY,   -- as work asks for it, in capitals
    means  TEXT NOT NULL       -- as in model.GPUMeaning, between spaces
) STRICT, WITHOUT ROWID;
"""


class SetGPUName(Change, frozen=True, kw_only=True):
    """A name gets a meaning; with an empty one it means itself again."""

    name: str
    means: tuple[str, ...]


def _set(db: sqlite3.Connection, _index: int, command: SetGPUName) -> None:
    db.execute("DELETE FROM gpu_names WHERE name = ?", (command.name,))
    if command.means:
        db.execute("INSERT INTO gpu_names VALUES (?, ?)", (command.name, " ".join(command.means)))


DOMAIN = Domain(tables=TABLES, commands={SetGPUName: _set})


class GPUNames:
    """Reads the table."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(self) -> dict[str, list[str]]:
        """The meaning of each name."""
        rows = await self._reader.rows("SELECT name, means FROM gpu_names ORDER BY name", ())
        return {name: means.split() for name, means in rows}
