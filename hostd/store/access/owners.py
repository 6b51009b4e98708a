"""The owners of apps, durable calls, sandboxes, secrets and volumes, and how objects are shared.

What has no owner belongs to everybody.
"""

from __future__ import annotations

import sqlite3

from hostd.errors import NotFoundError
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

CREATE TABLE private_objects (
    object_id  TEXT PRIMARY KEY  -- objects.id of a secret or volume that only its owner uses
) STRICT, WITHOUT ROWID;
CREATE TRIGGER owners_go_with_object AFTER DELETE ON objects BEGIN
    DELETE FROM owners WHERE subject = old.id;
    DELETE FROM private_objects WHERE object_id = old.id;
END;
"""

PROTECTION_TABLES = """
CREATE TABLE protected_volumes (
    volume_id  TEXT PRIMARY KEY  -- objects.id or deleted_volumes.id; only its owner writes it
) STRICT, WITHOUT ROWID;
CREATE TRIGGER protection_goes_with_volume AFTER DELETE ON objects
WHEN old.id NOT IN (SELECT id FROM deleted_volumes) BEGIN
    DELETE FROM protected_volumes WHERE volume_id = old.id;
END;
CREATE TRIGGER protection_goes_with_deleted_volume AFTER DELETE ON deleted_volumes
WHEN old.id NOT IN (SELECT id FROM objects) BEGIN
    DELETE FROM protected_volumes WHERE volume_id = old.id;
END;
"""

OWNER = "coalesce((SELECT owner FROM owners WHERE subject = id), '')"
"""The owner as a column of a query on apps, calls or sandboxes."""


class ShareObject(Change, frozen=True, kw_only=True):
    """Make a secret or volume private or shared. Rejected when it is absent."""

    id: str
    is_private: bool
    owner: str = ""
    """Empty: it stays."""
    is_protected: bool | None = None
    """None: it stays."""


def set_owner(db: sqlite3.Connection, subject: str, owner: str) -> None:
    """Record the owner that a command names, if it names one."""
    if owner:
        db.execute("INSERT OR REPLACE INTO owners VALUES (?, ?)", (subject, owner))


def set_sharing(db: sqlite3.Connection, object_id: str, owner: str, *, is_private: bool) -> None:
    """``set_owner`` for an object, and record whether it is private."""
    set_owner(db, object_id, owner)
    db.execute("DELETE FROM private_objects WHERE object_id = ?", (object_id,))
    if is_private:
        db.execute("INSERT INTO private_objects VALUES (?)", (object_id,))


def set_protection(db: sqlite3.Connection, volume_id: str, *, is_protected: bool) -> None:
    """Record whether only its owner may write a volume."""
    db.execute("DELETE FROM protected_volumes WHERE volume_id = ?", (volume_id,))
    if is_protected:
        db.execute("INSERT INTO protected_volumes VALUES (?)", (volume_id,))


def _share(db: sqlite3.Connection, _index: int, command: ShareObject) -> None:
    if db.execute("SELECT 1 FROM objects WHERE id = ?", (command.id,)).fetchone() is None:
        raise Reject(NotFoundError(f"object {command.id} does not exist"))
    set_sharing(db, command.id, command.owner, is_private=command.is_private)
    if command.is_protected is not None:
        set_protection(db, command.id, is_protected=command.is_protected)


DOMAIN = Domain(tables=TABLES, commands={ShareObject: _share})
PROTECTION_DOMAIN = Domain(tables=PROTECTION_TABLES, commands={})
