"""The state's part of the limit on a volume's history in bytes.

The leader measures the versions, and chooses (``control/storage/history_limit.py``). The command
checks again which versions are spared, since a job may have been kept in between.
"""

from __future__ import annotations

import sqlite3
from typing import Final, NamedTuple

from hostd.ids import ImageId
from hostd.store.change import Change, Domain
from hostd.store.files.retired_versions import RETAINED, VERSION_COLUMNS, retire
from hostd.store.reading import Reader

WHY: Final = "the volume's history had reached its size limit"
TABLES: Final = """
CREATE TABLE unlimited_versions (     -- only a migration fills it
    volume_id  TEXT PRIMARY KEY,
    version    INTEGER NOT NULL       -- this one and all before it are from an earlier release
) STRICT;
"""
_HISTORY: Final = f"""
SELECT version, image_id, size_bytes,
    version <= coalesce((SELECT version FROM unlimited_versions WHERE volume_id = ?1), 0)
    OR EXISTS (
        SELECT 1 FROM job_volumes j INDEXED BY job_volumes_kept
        WHERE (j.volume_id, j.image_id) = (?1, v.image_id) AND is_kept
    ) OR v.image_id IN (
        SELECT image_id FROM job_attempts CROSS JOIN job_volumes USING (container_id)
        WHERE NOT is_settled AND ended_at_us = 0 AND volume_id = ?1
    ),
    writer = '',
    is_draft AND NOT EXISTS (
        SELECT 1 FROM job_volumes j WHERE (j.volume_id, j.image_id) = (?1, v.image_id)
    )
FROM (
    SELECT {VERSION_COLUMNS} FROM volume_versions WHERE volume_id = ?1 UNION ALL
    SELECT {VERSION_COLUMNS} FROM {RETAINED} WHERE volume_id = ?1
) v ORDER BY version DESC
"""  # noqa: S608 - constants
_NEWEST: Final = """
SELECT id, (SELECT max(version) FROM volume_versions WHERE volume_id = o.id)
FROM objects o WHERE kind = 'volume'
"""


class StoredVersion(NamedTuple):
    """A version in a volume's history, or one that is retained for the jobs that have read it."""

    version: int
    image_id: ImageId
    size_bytes: int
    is_spared: bool
    """It is from an earlier release, or a kept or running job has read it."""
    is_of_client: bool = False
    is_unread_draft: bool = False


class LimitHistory(Change, frozen=True, kw_only=True):
    """Drop some versions, except the spared ones and the newest."""

    volume_id: str
    version: int = 0
    """All versions before this one go."""
    versions: tuple[int, ...] = ()
    """These go too."""


def _limit(db: sqlite3.Connection, _index: int, command: LimitHistory) -> None:
    volume_id = command.volume_id
    for each in map(StoredVersion._make, db.execute(_HISTORY, (volume_id,)).fetchall()[1:]):
        is_chosen = each.version < command.version or each.version in command.versions
        if is_chosen and not each.is_spared:
            retire(db, volume_id, each.version, each.version, at_us=command.at_us)
            db.execute(
                "UPDATE retired_versions SET why_released = ? WHERE (volume_id, version) = (?, ?)",
                (WHY, volume_id, each.version),
            )


DOMAIN: Final = Domain(tables=TABLES, commands={LimitHistory: _limit})


class Histories:
    """Reads what the limit depends on."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def newest(self) -> dict[str, int]:
        """Return the number of the newest version of each volume that has one."""
        return {row[0]: row[1] for row in await self._reader.rows(_NEWEST) if row[1]}

    async def of(self, volume_id: str) -> list[StoredVersion]:
        """Return a volume's stored versions, newest first."""
        return list(map(StoredVersion._make, await self._reader.rows(_HISTORY, (volume_id,))))
