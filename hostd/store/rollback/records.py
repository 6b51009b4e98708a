"""Records where the rollback copies are, and which content is kept for them.

The content is listed in the replicated state, so every host's garbage collection spares it, also
while the host with the copy is away.
"""

from __future__ import annotations

import sqlite3
from typing import Final

from hostd.ids import Digest, ImageId
from hostd.model.upgrades import RollbackCopy
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES: Final = """
CREATE TABLE rollback_copies (
    path           TEXT PRIMARY KEY,   -- includes the member id of its host, so it is unique
    host_id        TEXT NOT NULL,
    schema         INTEGER NOT NULL,   -- of the copy
    made_at_us     INTEGER NOT NULL,
    kept_until_us  INTEGER NOT NULL,
    why_released   TEXT NOT NULL       -- a clause for admins; '': its content is still kept
) STRICT;
CREATE TABLE rollback_content (
    schema  INTEGER NOT NULL,          -- of the copies that refer to it
    name    TEXT NOT NULL,             -- an image id or a digest
    PRIMARY KEY (schema, name)
) STRICT, WITHOUT ROWID;
"""
_COLUMNS: Final = ("path", "host_id", "schema", "made_at_us", "kept_until_us", "why_released")


class KeepRollbackContent(Change, frozen=True, kw_only=True):
    """Record a copy if it is new, and keep one batch of the content that it refers to."""

    copy: RollbackCopy
    names: tuple[str, ...]


class ReleaseRollbackContent(Change, frozen=True, kw_only=True):
    """Stop keeping the content of a copy."""

    path: str
    why: str


def _keep(db: sqlite3.Connection, _index: int, command: KeepRollbackContent) -> None:
    copy = command.copy
    values = [getattr(copy, column) for column in _COLUMNS]
    db.execute("INSERT OR IGNORE INTO rollback_copies VALUES (?, ?, ?, ?, ?, ?)", values)
    is_kept = "SELECT why_released = '' FROM rollback_copies WHERE path = ?"
    if db.execute(is_kept, (copy.path,)).fetchone()[0]:
        rows = [(copy.schema, name) for name in command.names]
        db.executemany("INSERT OR IGNORE INTO rollback_content VALUES (?, ?)", rows)


def _release(db: sqlite3.Connection, _index: int, command: ReleaseRollbackContent) -> None:
    db.execute(
        "UPDATE rollback_copies SET why_released = ? WHERE path = ? AND why_released = ''",
        (command.why, command.path),
    )
    db.execute(
        "DELETE FROM rollback_content"
        " WHERE schema NOT IN (SELECT schema FROM rollback_copies WHERE why_released = '')"
    )


DOMAIN = Domain(
    tables=TABLES,
    commands={KeepRollbackContent: _keep, ReleaseRollbackContent: _release},
)


class RollbackRecords:
    """Reads the two tables."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(self) -> list[RollbackCopy]:
        """Return every recorded copy, oldest first."""
        rows = await self._reader.rows("SELECT * FROM rollback_copies ORDER BY schema, made_at_us")
        return [RollbackCopy(**dict(zip(_COLUMNS, row, strict=True))) for row in rows]

    async def kept(self) -> list[RollbackCopy]:
        """Return the copies whose content is still kept."""
        return [each for each in await self.all() if not each.why_released]

    async def content(self) -> tuple[frozenset[ImageId], frozenset[Digest]]:
        """Return the images and the blobs that are kept."""
        names = {row[0] for row in await self._reader.rows("SELECT name FROM rollback_content")}
        images = frozenset(name for name in names if name.startswith("im-"))
        return images, frozenset(names - images)
