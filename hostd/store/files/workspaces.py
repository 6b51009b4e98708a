"""The workspaces of all people: their options, their hosts, and the saved copies of their files.

Whether a workspace runs is not stored here. Each run is a single attempt (``attempt_orders.py``),
and the row names the latest one.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Any

import msgspec

from hostd.errors import AlreadyExistsError, ConflictError, NotFoundError
from hostd.ids import HostId, ImageId
from hostd.model.workspaces import UNDO_US, WorkspaceRequest
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE workspaces (
    id             TEXT PRIMARY KEY,   -- ws-…
    owner          TEXT NOT NULL,
    user_id        TEXT NOT NULL,      -- empty: the owner is an administrator of a host
    name           TEXT NOT NULL,
    request        TEXT NOT NULL,      -- JSON of WorkspaceRequest
    created_at_us  INTEGER NOT NULL,
    deleted_at_us  INTEGER NOT NULL DEFAULT 0,
    host_id        TEXT NOT NULL DEFAULT '',
    moves          INTEGER NOT NULL DEFAULT 0,   -- how often it has changed its host
    container_id   TEXT NOT NULL DEFAULT '',     -- its latest attempt
    last_run       TEXT NOT NULL DEFAULT '',     -- the latest attempt whose container has run
    saved          TEXT NOT NULL DEFAULT '{}'    -- JSON of SavedFiles
) STRICT;
CREATE UNIQUE INDEX workspaces_by_name ON workspaces (owner, name) WHERE deleted_at_us = 0;
CREATE INDEX workspaces_by_container ON workspaces (container_id);
CREATE TRIGGER workspace_has_run AFTER UPDATE OF began_at_us ON job_attempts
WHEN new.job_id = new.container_id AND new.began_at_us > 0 BEGIN
    UPDATE workspaces SET last_run = container_id WHERE container_id = new.container_id;
END;
-- A new user of the same name must not inherit the home.
CREATE TRIGGER workspaces_lose_their_user AFTER DELETE ON users BEGIN
    UPDATE workspaces SET owner = owner || ' (' || old.id || ')' WHERE user_id = old.id;
END;
"""


class SaveStatus(msgspec.Struct, frozen=True, kw_only=True):
    """How complete a saved copy is."""

    as_of_us: int
    """The time of its oldest part: it has all that was written before."""
    changing: str = ""
    """Names the files that changed while they were read."""
    problem: str = ""
    """Why the last save has failed."""


class SavedFiles(msgspec.Struct, frozen=True, kw_only=True):
    """The copy of a workspace's files in the content store."""

    root: ImageId | None = None
    """A layer with all that has changed in the image."""
    home: ImageId | None = None
    at_us: int = 0
    after_run: str = ""
    """The attempt after whose end the copy was made; empty if the workspace ran meanwhile."""
    status: SaveStatus | msgspec.UnsetType = msgspec.UNSET

    @property
    def as_of_us(self) -> int:
        """The time that people are shown. ``at_us`` only puts copies in order."""
        return self.status.as_of_us if self.status else self.at_us


class WorkspaceRow(msgspec.Struct, frozen=True):
    """One row of the table."""

    id: str
    owner: str
    user_id: str
    name: str
    request: WorkspaceRequest
    created_at_us: int
    deleted_at_us: int
    host_id: HostId
    moves: int
    container_id: str
    last_run: str
    saved: SavedFiles

    @property
    def is_saved_whole(self) -> bool:
        """Whether the saved copy has everything that the workspace's host has."""
        return self.saved.after_run >= self.last_run


class CreateWorkspace(Change, frozen=True, kw_only=True):
    """Add a workspace. The command is rejected if its owner has one of that name."""

    id: str
    owner: str
    user_id: str
    request: WorkspaceRequest


class RunWorkspace(Change, frozen=True, kw_only=True):
    """Name the attempt that is about to be placed, and its host."""

    id: str
    container_id: str
    host_id: HostId


class MoveWorkspace(Change, frozen=True, kw_only=True):
    """Give a workspace another host, on which it begins with its saved copy."""

    id: str
    host_id: HostId


class SaveWorkspace(Change, frozen=True, kw_only=True):
    """Record a newer copy. That of a host from which the workspace has moved does not count."""

    id: str
    moves: int
    saved: SavedFiles


class MarkWorkspace(Change, frozen=True, kw_only=True):
    """Delete a workspace so that it can be restored, or restore it."""

    id: str
    is_deleted: bool


class PurgeWorkspaces(Change, frozen=True, kw_only=True):
    """Forget the deleted workspaces that can no longer be restored."""


def _get(db: sqlite3.Connection, workspace_id: str) -> WorkspaceRow:
    found = db.execute("SELECT * FROM workspaces WHERE id = ?", (workspace_id,)).fetchone()
    if found is None:
        raise Reject(NotFoundError(f"there is no workspace {workspace_id}"))
    return _row(found)


def _check_free(db: sqlite3.Connection, workspace_id: str, owner: str, name: str) -> None:
    sql = "SELECT 1 FROM workspaces WHERE owner = ? AND name = ? AND deleted_at_us = 0 AND id != ?"
    if db.execute(sql, (owner, name, workspace_id)).fetchone():
        hint = f"use it with hostctl ssh {name}, or delete it with hostctl workspace delete {name}"
        raise Reject(AlreadyExistsError(f"{owner} has a workspace {name} already", hint=hint))


def _create(db: sqlite3.Connection, _index: int, command: CreateWorkspace) -> None:
    name, request = command.request.name, _json(command.request)
    _check_free(db, command.id, command.owner, name)
    db.execute(
        "INSERT OR IGNORE INTO workspaces (id, owner, user_id, name, request, created_at_us)"
        " VALUES (?, ?, ?, ?, ?, ?)",
        (command.id, command.owner, command.user_id, name, request, command.at_us),
    )


def _run(db: sqlite3.Connection, _index: int, command: RunWorkspace) -> None:
    row = _get(db, command.id)
    if row.deleted_at_us or row.host_id not in ("", command.host_id):
        raise Reject(ConflictError(f"workspace {row.name} was deleted or moved while it waited"))
    db.execute(
        "UPDATE workspaces SET container_id = ?, host_id = ? WHERE id = ?",
        (command.container_id, command.host_id, command.id),
    )


def _move(db: sqlite3.Connection, _index: int, command: MoveWorkspace) -> None:
    db.execute(
        "UPDATE workspaces SET host_id = ?2, moves = moves + 1, last_run = ?3"
        " WHERE id = ?1 AND host_id != ?2",
        (command.id, command.host_id, _get(db, command.id).saved.after_run),
    )


def _save(db: sqlite3.Connection, _index: int, command: SaveWorkspace) -> None:
    row = _get(db, command.id)
    if row.moves == command.moves and row.saved.at_us < command.saved.at_us:
        db.execute("UPDATE workspaces SET saved = ? WHERE id = ?", (_json(command.saved), row.id))


def _mark(db: sqlite3.Connection, _index: int, command: MarkWorkspace) -> None:
    row = _get(db, command.id)
    if not command.is_deleted:
        _check_free(db, row.id, row.owner, row.name)
    at_us = (row.deleted_at_us or command.at_us) if command.is_deleted else 0
    db.execute("UPDATE workspaces SET deleted_at_us = ? WHERE id = ?", (at_us, row.id))


def _purge(db: sqlite3.Connection, _index: int, command: PurgeWorkspaces) -> None:
    before_us = command.at_us - UNDO_US
    db.execute("DELETE FROM workspaces WHERE deleted_at_us BETWEEN 1 AND ?", (before_us,))


def _json(value: object) -> str:
    return msgspec.json.encode(value, order="deterministic").decode()


def _row(values: Sequence[Any]) -> WorkspaceRow:
    fields = list(values)
    fields[4] = msgspec.json.decode(fields[4], type=WorkspaceRequest)
    fields[-1] = msgspec.json.decode(fields[-1], type=SavedFiles)
    return WorkspaceRow(*fields)


DOMAIN = Domain(
    tables=TABLES,
    commands={
        CreateWorkspace: _create,
        RunWorkspace: _run,
        MoveWorkspace: _move,
        SaveWorkspace: _save,
        MarkWorkspace: _mark,
        PurgeWorkspaces: _purge,
    },
)


class WorkspaceRows:
    """Finds workspaces. Deleted ones are included."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(self) -> list[WorkspaceRow]:
        """Return all, by owner and name."""
        return await self._select("1 ORDER BY owner, name, id")

    async def get(self, workspace_id: str) -> WorkspaceRow | None:
        """Return the one with this whole id."""
        return next(iter(await self._select("id = ?", workspace_id)), None)

    async def notices(self, container_id: str) -> list[str]:
        """Return the warnings about one run of a workspace."""
        sql = "SELECT text FROM workspace_notices WHERE container_id = ?"
        return [row[0] for row in await self._reader.rows(sql, (container_id,))]

    async def was_purged(self, workspace_id: str) -> bool:
        """Return whether somebody has lately given a workspace up for good."""
        sql = "SELECT 1 FROM purged_workspaces WHERE id = ?"
        return bool(await self._reader.rows(sql, (workspace_id,)))

    async def named(self, owner: str, name: str) -> list[WorkspaceRow]:
        """Return a person's workspaces of a name: the present one, then the latest deleted."""
        order = "ORDER BY deleted_at_us > 0, deleted_at_us DESC"
        return await self._select(f"owner = ? AND name = ? {order}", owner, name)

    async def running_in(self, container_id: str) -> WorkspaceRow | None:
        """Return the workspace whose attempt this is, unless the attempt has ended."""
        is_open = "SELECT 1 FROM job_attempts a WHERE a.container_id = ?1 AND a.ended_at_us = 0"
        found = await self._select(f"container_id = ?1 AND EXISTS ({is_open})", container_id)
        return next(iter(found), None)

    async def _select(self, where: str, *parameters: str) -> list[WorkspaceRow]:
        rows = await self._reader.rows(f"SELECT * FROM workspaces WHERE {where}", parameters)  # noqa: S608
        return [_row(each) for each in rows]
