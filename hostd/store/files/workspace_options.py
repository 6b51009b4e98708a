"""Changes the options of a workspace, and records where a run differs from them."""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.errors import ConflictError
from hostd.model.workspaces import WorkspaceRequest
from hostd.store.change import Change, Domain, Reject

TABLES = """
CREATE TABLE workspace_notices (
    container_id  TEXT NOT NULL,   -- the latest attempt of a workspace
    text          TEXT NOT NULL,
    PRIMARY KEY (container_id, text)
) STRICT, WITHOUT ROWID;
"""


class UpdateWorkspace(Change, frozen=True, kw_only=True):
    """Replace a workspace's options. The command is rejected if they are no longer ``before``."""

    id: str
    before: WorkspaceRequest
    request: WorkspaceRequest


class AddWorkspaceNotice(Change, frozen=True, kw_only=True):
    """Record a warning about one run of a workspace, and forget those of replaced runs."""

    container_id: str
    text: str


def _update(db: sqlite3.Connection, _index: int, command: UpdateWorkspace) -> None:
    found = db.execute("SELECT request FROM workspaces WHERE id = ?", (command.id,)).fetchone()
    present = found and msgspec.json.decode(found[0], type=WorkspaceRequest)
    if present not in (command.before, command.request):
        text = f"workspace {command.request.name} was changed by another request meanwhile"
        raise Reject(ConflictError(text, hint="try again"))
    request = msgspec.json.encode(command.request, order="deterministic").decode()
    db.execute("UPDATE workspaces SET request = ? WHERE id = ?", (request, command.id))


def _add_notice(db: sqlite3.Connection, _index: int, command: AddWorkspaceNotice) -> None:
    values = command.container_id, command.text
    db.execute("INSERT OR IGNORE INTO workspace_notices VALUES (?, ?)", values)
    db.execute(
        "DELETE FROM workspace_notices"
        " WHERE container_id NOT IN (SELECT container_id FROM workspaces)"
    )


DOMAIN = Domain(
    tables=TABLES,
    commands={UpdateWorkspace: _update, AddWorkspaceNotice: _add_notice},
)
