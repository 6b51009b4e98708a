"""What is owned under a user name, and since when the name has belonged to its present user."""

from __future__ import annotations

import sqlite3

from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE user_names (
    name      TEXT PRIMARY KEY,   -- a row outlives its user, whose work may go on
    since_us  INTEGER NOT NULL    -- whatever is older under this name was somebody else's
) STRICT, WITHOUT ROWID;
"""
_FORGOTTEN = (
    "notify_defaults",
    "notifications",
    "notifications_lost",
    "tensorboards",
    "own_image_names",
)
"""These tables hold settings and records that nobody else could want."""
_OWNED = """
SELECT kind, count(*) FROM (
    SELECT kind FROM owners w JOIN objects ON id = subject WHERE w.owner = ?1
    UNION ALL SELECT 'deleted volume' FROM deleted_volumes WHERE owner = ?1
    UNION ALL SELECT 'app' FROM owners JOIN apps ON id = subject WHERE owner = ?1
    UNION ALL SELECT 'call' FROM owners JOIN calls ON id = subject WHERE owner = ?1
    UNION ALL SELECT 'sandbox' FROM owners JOIN sandboxes ON id = subject WHERE owner = ?1
    UNION ALL SELECT 'snapshot' FROM memory_snapshots WHERE json_extract(snapshot, '$.owner') = ?1
    UNION ALL SELECT 'job' FROM jobs
        WHERE owner = ?1 AND (?2 OR json_extract(CAST(terms AS TEXT), '$.is_as_user') IS NOT 1)
    UNION ALL SELECT 'workspace' FROM workspaces WHERE owner = ?1
    UNION ALL SELECT 'running container' FROM attempt_orders JOIN job_attempts USING (container_id)
        WHERE ended_at_us = 0 AND json_extract(CAST(needs AS TEXT), '$.held.owner') = ?1
) GROUP BY kind
"""


class ResetUserNames(Change, frozen=True, kw_only=True):
    """Prepare names for new people. A name that a user has is left alone."""

    names: tuple[str, ...]


def _reset(db: sqlite3.Connection, _index: int, command: ResetUserNames) -> None:
    for name in command.names:
        if db.execute("SELECT 1 FROM users WHERE name = ?", (name,)).fetchone() is None:
            db.execute("INSERT OR REPLACE INTO user_names VALUES (?, ?)", (name, command.at_us))
            # An image without an owner would be everybody's.
            db.execute(
                "UPDATE OR IGNORE image_owners SET owner = ? WHERE owner = ?",
                (earlier := f"an earlier user named {name}", name),
            )
            db.execute("DELETE FROM image_owners WHERE owner = ?", (name,))
            db.execute(
                "UPDATE OR REPLACE grants SET subject = substr(subject, 1, 30) || ?"
                " WHERE subject GLOB 'im-*' AND substr(subject, 31) = ?",
                (earlier, name),
            )
            for table in _FORGOTTEN:
                db.execute(f"DELETE FROM {table} WHERE owner = ?", (name,))  # noqa: S608


DOMAIN = Domain(tables=TABLES, commands={ResetUserNames: _reset})


class UserNames:
    """Keeps apart the people who have had one name."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def owned_by(self, name: str, *, with_slurm_jobs: bool) -> dict[str, int]:
        """Return how many things of each kind are owned under a name."""
        return {row[0]: row[1] for row in await self._reader.rows(_OWNED, (name, with_slurm_jobs))}

    async def since_us(self, name: str) -> int:
        """Return when the present holder got a name; 0 if all that it has ever owned is theirs."""
        rows = await self._reader.rows("SELECT since_us FROM user_names WHERE name = ?", (name,))
        return int(rows[0][0]) if rows else 0

    async def cache_key(self, name: str) -> str:
        """Return the key of a person's caches and uploads, which no namesake shares."""
        since_us = await self.since_us(name)
        return f"{name} {since_us}" if since_us else name
