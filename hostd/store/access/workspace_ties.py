"""What was made with a workspace's token ends when that run of the workspace does.

That holds for users' tokens, proxy auth tokens, and the runs of other workspaces. Links and
sessions are not stored, and name the run in their ``Standing``.
"""

from __future__ import annotations

import sqlite3

from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

_DESCENDANTS = """(
    WITH RECURSIVE made (id) AS (
        SELECT id FROM workspace_ties WHERE run = old.container_id
        UNION SELECT t.id FROM workspace_ties t JOIN made ON t.run = made.id
    ) SELECT id FROM made
)"""
_END_TIES = f"""BEGIN
    DELETE FROM user_tokens WHERE id IN {_DESCENDANTS};
    DELETE FROM proxy_tokens WHERE id IN {_DESCENDANTS};
    DELETE FROM workspace_ties WHERE id = old.container_id
        OR (run = old.container_id AND id NOT LIKE 'ct-%');
END"""  # noqa: S608
TABLES = f"""
CREATE TABLE workspace_ties (
    id   TEXT PRIMARY KEY,   -- user_tokens.id, proxy_tokens.id, or the container of a workspace
    run  TEXT NOT NULL       -- the container of the workspace with whose token it was made
) STRICT, WITHOUT ROWID;
CREATE INDEX workspace_ties_by_run ON workspace_ties (run);
CREATE TRIGGER ties_end_with_run AFTER UPDATE OF ended_at_us ON job_attempts
WHEN new.job_id = new.container_id AND new.ended_at_us > 0 {_END_TIES};
CREATE TRIGGER ties_go_with_run AFTER DELETE ON job_attempts
WHEN old.job_id = old.container_id {_END_TIES};
"""
_ENDED_ANCESTOR = """
WITH RECURSIVE runs (id) AS (
    SELECT ? UNION SELECT t.run FROM workspace_ties t JOIN runs USING (id)
) SELECT 1 FROM runs WHERE NOT EXISTS (
    SELECT 1 FROM job_attempts a WHERE a.container_id = runs.id AND a.ended_at_us = 0
)
"""
# Any other credential with a lineage names a token among its makers, or ends with a session.
_UNTIED = """
SELECT id FROM lineage WHERE id NOT IN (SELECT id FROM workspace_ties) AND id IN (
    SELECT id FROM user_tokens WHERE expires_at_us = 0 OR expires_at_us > ?
    UNION SELECT id FROM proxy_tokens
) GROUP BY id HAVING min(maker LIKE 'us-%' AND role = 'viewer' AND ends_at_us = 0)
"""


class TieToWorkspace(Change, frozen=True, kw_only=True):
    """Let a credential or a run end with a workspace's run. Answers whether that one goes on.

    If it does not, the credential is deleted.
    """

    id: str
    run: str


class UntieFromWorkspace(Change, frozen=True, kw_only=True):
    """Let a credential or a run outlast the workspace in which it was made."""

    id: str


def _tie(db: sqlite3.Connection, _index: int, command: TieToWorkspace) -> bool:
    if db.execute(_ENDED_ANCESTOR, (command.run,)).fetchone():
        db.execute("DELETE FROM user_tokens WHERE id = ?", (command.id,))
        db.execute("DELETE FROM proxy_tokens WHERE id = ?", (command.id,))
        return False
    db.execute("INSERT OR REPLACE INTO workspace_ties VALUES (?, ?)", (command.id, command.run))
    return True


def _untie(db: sqlite3.Connection, _index: int, command: UntieFromWorkspace) -> None:
    db.execute("DELETE FROM workspace_ties WHERE id = ?", (command.id,))


DOMAIN = Domain(tables=TABLES, commands={TieToWorkspace: _tie, UntieFromWorkspace: _untie})


class WorkspaceTies:
    """Answers what depends on the run of a workspace."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def run_behind(self, made_id: str) -> str:
        """Return the run with which a credential or another run ends; empty if there is none."""
        rows = await self._reader.rows("SELECT run FROM workspace_ties WHERE id = ?", (made_id,))
        return str(rows[0][0]) if rows else ""

    async def is_live(self, run: str) -> bool:
        """Return whether a run goes on, and so does every run from which it was started."""
        return not await self._reader.rows(_ENDED_ANCESTOR, (run,))

    async def untied_credentials(self, now_us: int) -> list[str]:
        """Return the ids of the valid credentials from workspaces that are tied to no run."""
        return [row[0] for row in await self._reader.rows(_UNTIED, (now_us,))]
