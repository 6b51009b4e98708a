"""The owners of apps, durable calls and sandboxes. What has no row here belongs to everybody."""

from __future__ import annotations

import sqlite3

from hostd.store.change import Domain

TABLES = """
CREATE TABLE owners (
    subject  TEXT PRIMARY KEY,   -- apps.id, calls.id or sandboxes.id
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
"""

OWNER = "coalesce((SELECT owner FROM owners WHERE subject = id), '')"
"""The owner as a column of a query on apps, calls or sandboxes."""

DOMAIN = Domain(tables=TABLES, commands={}, since=3)


def set_owner(db: sqlite3.Connection, subject: str, owner: str) -> None:
    """Record the owner that a command names, if it names one."""
    if owner:
        db.execute("INSERT OR REPLACE INTO owners VALUES (?, ?)", (subject, owner))
