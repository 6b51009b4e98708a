"""The owners of apps, durable calls, sandboxes and objects. ``grants.py`` has their sharing.

What has no owner belongs to everybody.
"""

from __future__ import annotations

import sqlite3

from hostd.errors import NotFoundError
from hostd.shared.names import is_same_person
from hostd.store.access.policy import policy_of
from hostd.store.change import Change, Domain, Reject

TABLES = """
CREATE TABLE owners (
    subject  TEXT PRIMARY KEY,   -- apps.id, calls.id, sandboxes.id or objects.id
    owner    TEXT NOT NULL       -- name of a user of the cluster, or of a Unix user
) STRICT, WITHOUT ROWID;
CREATE TRIGGER owners_go_with_app AFTER DELETE ON apps BEGIN
    DELETE FROM owners WHERE subject = old.id;
END;
CREATE TRIGGER owners_go_with_call AFTER DELETE ON calls BEGIN
    DELETE FROM owners WHERE subject = old.id;
END;
CREATE TRIGGER owners_go_with_sandbox AFTER DELETE ON sandboxes BEGIN
    DELETE FROM owners WHERE subject = old.id;
END;
CREATE TRIGGER owners_go_with_object AFTER DELETE ON objects BEGIN
    DELETE FROM owners WHERE subject = old.id;
END;
"""

OWNER = "coalesce((SELECT owner FROM owners WHERE subject = id), '')"
"""The owner as a column of a query on apps, calls or sandboxes."""


class GiveObject(Change, frozen=True, kw_only=True):
    """Give an object to another owner. Rejected when it is absent."""

    id: str
    owner: str


def set_owner(db: sqlite3.Connection, subject: str, owner: str) -> None:
    """Record the owner that a command names, if it names one."""
    if owner:
        db.execute("INSERT OR REPLACE INTO owners VALUES (?, ?)", (subject, owner))


def _give(db: sqlite3.Connection, _index: int, command: GiveObject) -> None:
    if db.execute("SELECT 1 FROM objects WHERE id = ?", (command.id,)).fetchone() is None:
        raise Reject(NotFoundError(f"object {command.id} does not exist"))
    set_owner(db, command.id, command.owner)


def share_names(db: sqlite3.Connection, owner: str, other: str) -> bool:
    """Return whether things of these two owners must have different names."""
    return not (owner and other and policy_of(db).ownership) or is_same_person(owner, other)


DOMAIN = Domain(tables=TABLES, commands={GiveObject: _give})
