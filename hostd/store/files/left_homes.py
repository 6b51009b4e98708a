"""Homes with unsaved changes, on hosts from which their workspaces were moved by force."""

from __future__ import annotations

import sqlite3

from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE left_homes (
    workspace_id  TEXT NOT NULL,
    moves         INTEGER NOT NULL,   -- workspaces.moves while it was on that host
    host          TEXT NOT NULL,      -- the host's name
    path          TEXT NOT NULL,      -- of the home on that host
    files         TEXT NOT NULL,      -- names the files that are newer than the saved copy
    at_us         INTEGER NOT NULL,   -- when the host came back
    PRIMARY KEY (workspace_id, moves)
) STRICT, WITHOUT ROWID;
CREATE TRIGGER left_homes_go_with_workspace AFTER DELETE ON workspaces BEGIN
    DELETE FROM left_homes WHERE workspace_id = old.id;
END;
"""


class ReportLeftHome(Change, frozen=True, kw_only=True):
    """Record such a home. The first report counts."""

    workspace_id: str
    moves: int
    host: str
    path: str
    files: str


def _report(db: sqlite3.Connection, _index: int, home: ReportLeftHome) -> None:
    db.execute(
        "INSERT OR IGNORE INTO left_homes SELECT id, ?, ?, ?, ?, ? FROM workspaces WHERE id = ?",
        (home.moves, home.host, home.path, home.files, home.at_us, home.workspace_id),
    )


DOMAIN = Domain(tables=TABLES, commands={ReportLeftHome: _report})


class LeftHomes:
    """Reads the table."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of(self, workspace_id: str, *, since_us: int) -> list[ReportLeftHome]:
        """Return the reports about a workspace from a time on."""
        rows = await self._reader.rows(
            "SELECT moves, host, path, files, at_us FROM left_homes"
            " WHERE workspace_id = ? AND at_us >= ? ORDER BY moves",
            (workspace_id, since_us),
        )
        return [
            ReportLeftHome(
                workspace_id=workspace_id,
                moves=moves,
                host=host,
                path=path,
                files=files,
                at_us=at_us,
            )
            for moves, host, path, files, at_us in rows
        ]
