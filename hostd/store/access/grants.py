"""With whom each thing is shared: one table for objects, images, apps, jobs, calls and sandboxes.

A private thing has no row. Access is checked on paths that cannot wait for a query, such as the
stream of calls, so every host keeps the whole table in memory as ``Grants``. Triggers count the
changes, and after a commit that has changed the count, the store reads the changed subjects again.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import groupby
from operator import itemgetter
from typing import Final

import msgspec

from hostd.model.sharing import GROUP_MARK, LAB, Access, Grant, highest
from hostd.store.change import Change, Domain
from hostd.store.engine.deferred_deletions import deferring, finish, is_deferred

NOT_BEGUN_US: Final = -1
"""The value of ``private_since_us`` between a migration and the first leader after it."""

TABLES = f"""
CREATE TABLE grants (
    subject        TEXT NOT NULL,      -- the id of the thing; for an image see image_subject
    grantee        TEXT NOT NULL,      -- users.id, which no later namesake has; @GROUP; or *
    access         TEXT NOT NULL,      -- model.sharing.Access; none only closes earlier work
    has_variables  INTEGER NOT NULL,   -- 1: replays of the job get the values of its --env
    PRIMARY KEY (subject, grantee)
) STRICT, WITHOUT ROWID;
CREATE INDEX grants_by_grantee ON grants (grantee);
CREATE TABLE privacy (
    one               INTEGER PRIMARY KEY CHECK (one = 1),
    changes           INTEGER NOT NULL,   -- grows whenever what Grants holds has changed
    private_since_us  INTEGER NOT NULL    -- the lab may see work that is older than this
) STRICT;
INSERT INTO privacy VALUES (1, 0, 0);
CREATE TABLE stopped_shared_apps (
    app_id  TEXT PRIMARY KEY           -- apps.id; the next deploy of its name continues its sharing
) STRICT, WITHOUT ROWID;

CREATE TRIGGER grant_is_added AFTER INSERT ON grants BEGIN
    UPDATE privacy SET changes = changes + 1;
END;
CREATE TRIGGER grant_is_deleted AFTER DELETE ON grants BEGIN
    UPDATE privacy SET changes = changes + 1;
END;
CREATE TRIGGER group_is_set AFTER INSERT ON shares BEGIN
    UPDATE privacy SET changes = changes + 1;
END;
CREATE TRIGGER name_is_reset AFTER INSERT ON user_names BEGIN
    UPDATE privacy SET changes = changes + 1;
END;
CREATE TRIGGER group_is_deleted AFTER DELETE ON shares BEGIN
    UPDATE privacy SET changes = changes + 1;
END;
CREATE TRIGGER grants_go_with_group AFTER DELETE ON shares WHEN old.kind = 'group' BEGIN
    {deferring("grantee", "'@' || old.name")};
END;
CREATE TRIGGER grants_go_with_user AFTER DELETE ON users BEGIN
    {deferring("grantee", "old.id")};
    UPDATE privacy SET changes = changes + 1;
END;
CREATE TRIGGER grants_go_with_object AFTER DELETE ON objects
WHEN old.id NOT IN (SELECT id FROM deleted_volumes) BEGIN
    DELETE FROM grants WHERE subject = old.id;
END;
CREATE TRIGGER grants_go_with_deleted_volume AFTER DELETE ON deleted_volumes
WHEN old.id NOT IN (SELECT id FROM objects) BEGIN
    DELETE FROM grants WHERE subject = old.id;
END;
CREATE TRIGGER grants_go_with_image AFTER DELETE ON images BEGIN
    DELETE FROM grants WHERE subject >= old.id || '/' AND subject < old.id || '0';
END;
CREATE TRIGGER grants_go_with_app AFTER DELETE ON apps BEGIN
    DELETE FROM grants WHERE subject = old.id;
END;
CREATE TRIGGER shared_app_stops AFTER UPDATE OF state ON apps
WHEN old.state = 'deployed' AND new.state = 'stopped' BEGIN
    INSERT INTO stopped_shared_apps SELECT DISTINCT subject FROM grants WHERE subject = old.id;
END;
CREATE TRIGGER stopped_apps_go_with_user AFTER DELETE ON users BEGIN
    DELETE FROM stopped_shared_apps
    WHERE (SELECT owner FROM owners WHERE subject = app_id) = old.name;
END;
CREATE TRIGGER grants_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM grants WHERE subject = old.id;
END;
CREATE TRIGGER grants_go_with_call AFTER DELETE ON calls BEGIN
    DELETE FROM grants WHERE subject = old.id;
END;
CREATE TRIGGER grants_go_with_sandbox AFTER DELETE ON sandboxes BEGIN
    DELETE FROM grants WHERE subject = old.id;
END;
CREATE TRIGGER grants_go_with_snapshot AFTER DELETE ON memory_snapshots BEGIN
    DELETE FROM grants WHERE subject = old.id;
END;
"""  # noqa: S608 - constants


def image_subject(image_id: str, owner: str) -> str:
    """Return the subject under which one owner shares an image, since it can have several.

    The subject with an empty owner says that a registry gives the image to anybody.
    """
    return f"{image_id}/{owner}"


class Share(Change, frozen=True, kw_only=True):
    """Set what some grantees may do with things. The access ``none`` without grantees ends all."""

    subjects: tuple[str, ...]
    grantees: tuple[str, ...]
    access: Access
    has_variables: bool = False
    is_earlier_work: bool = False
    """The lab may see the thing without a row, so ending that takes one."""


class BeginPrivacy(Change, frozen=True, kw_only=True):
    """Make all later work private. Only the first one after a migration counts."""


def grant(
    db: sqlite3.Connection, subject: str, grantee: str, access: Access, *, variables: bool = False
) -> None:
    """Write one grant, for commands that make a thing and share it at once."""
    finish(db, grantee)  # A group may have the name of one that was deleted.
    row = (subject, grantee, access, variables)
    db.execute("INSERT OR REPLACE INTO grants VALUES (?, ?, ?, ?)", row)


def copy_grants(db: sqlite3.Connection, source: str, target: str) -> None:
    """Share a thing with those with whom another one is shared."""
    db.execute(
        "INSERT OR IGNORE INTO grants"  # noqa: S608
        " SELECT ?, grantee, access, has_variables FROM grants WHERE subject = ?"
        f" AND NOT {is_deferred('grantee', 'grantee')}",
        (target, source),
    )


def _share(db: sqlite3.Connection, _index: int, command: Share) -> None:
    # The earlier runs of a schedule are shared through the templates that it had then.
    replaced = "SELECT id FROM replaced_templates WHERE schedule_id = ?"
    earlier = [row[0] for each in command.subjects for row in db.execute(replaced, (each,))]
    for subject in (*command.subjects, *earlier):
        if command.access != "none":
            for grantee in command.grantees:
                grant(db, subject, grantee, command.access, variables=command.has_variables)
            continue
        if not command.grantees:
            db.execute("DELETE FROM grants WHERE subject = ?", (subject,))
        for grantee in command.grantees:
            db.execute("DELETE FROM grants WHERE subject = ? AND grantee = ?", (subject, grantee))
        if command.is_earlier_work and (not command.grantees or LAB in command.grantees):
            grant(db, subject, LAB, "none")


def _begin(db: sqlite3.Connection, _index: int, command: BeginPrivacy) -> None:
    db.execute(
        "UPDATE privacy SET private_since_us = ?, changes = changes + 1 WHERE private_since_us = ?",
        (command.at_us, NOT_BEGUN_US),
    )


DOMAIN = Domain(tables=TABLES, commands={Share: _share, BeginPrivacy: _begin})


@dataclass(frozen=True, slots=True)
class Grants:
    """All grants at one moment, with the names of users in place of their ids. It never changes."""

    changes: int = -1
    private_since_us: int = 0
    by_subject: Mapping[str, Mapping[str, Grant]] = field(default_factory=dict)
    """The inner key is the grantee as it is stored."""
    deleted: frozenset[str] = frozenset()
    """The stored grantees that are deleted, but still have rows."""
    groups: Mapping[str, str] = field(default_factory=dict)
    """The group of each user who has one."""
    names_since_us: Mapping[str, int] = field(default_factory=dict)
    """When each name that has had an earlier holder was given again."""

    def of(self, subject: str) -> Mapping[str, Grant]:
        """Return the grants of a subject, by grantee."""
        stored = self.by_subject.get(subject, {}).items()
        return {each.grantee: each for key, each in stored if key not in self.deleted}

    def for_user(self, subject: str, name: str, *, with_lab: bool = True) -> list[Grant]:
        """Return the grants of a subject that apply to a user."""
        if not (grants := self.of(subject)):
            return []
        grantees = [name, GROUP_MARK + self.groups.get(name, "")]
        if with_lab:
            grantees.append(LAB)
        return [grants[each] for each in grantees if each in grants]

    def access(self, subject: str, name: str, *, with_lab: bool = True) -> Access:
        """Return the most that the grants of a subject give to a user."""
        return highest(*(each.access for each in self.for_user(subject, name, with_lab=with_lab)))

    def members_of(self, grantee: str) -> list[str]:
        """Return the users that a grantee other than the lab stands for."""
        if not grantee.startswith(GROUP_MARK):
            return [grantee]
        return [name for name, group in self.groups.items() if GROUP_MARK + group == grantee]


class GrantsCache:
    """Keeps ``Grants`` current for the store's writing thread. Any thread may read ``current``."""

    def __init__(self) -> None:
        self.current = Grants()
        self._changed: set[str] = set()

    def load(self, db: sqlite3.Connection) -> None:
        """Read all grants of a state, and notice which subjects this connection changes."""
        db.create_function("note_changed_subject", 1, self._changed.add)
        for event, rows in (("INSERT", "new"), ("DELETE", "old"), ("UPDATE", "old new")):
            notes = ", ".join(f"note_changed_subject({row}.subject)" for row in rows.split())
            db.execute(
                f"CREATE TEMP TRIGGER IF NOT EXISTS note_grant_{event} AFTER {event} ON main.grants"
                f" BEGIN SELECT {notes}; END"
            )
        self._changed.clear()
        self.current = _with_parties(db, _read(db, "1"))

    def update(self, db: sqlite3.Connection) -> None:
        """Read those subjects again that a transaction has changed, or has tried to change."""
        if db.execute("SELECT changes FROM privacy").fetchone()[0] == self.current.changes:
            return
        by_subject = self.current.by_subject
        if self._changed:
            by_subject = dict(by_subject)  # Other threads go on reading the earlier one.
            for subject in self._changed:
                by_subject.pop(subject, None)
            subjects = msgspec.json.encode(self._changed).decode()
            by_subject |= _read(db, "subject IN (SELECT value FROM json_each(?))", subjects)
            self._changed.clear()
        self.current = _with_parties(db, by_subject)


def _read(db: sqlite3.Connection, where: str, *values: str) -> dict[str, Mapping[str, Grant]]:
    rows = db.execute(
        "SELECT subject, grantee, coalesce(name, grantee), access, has_variables"  # noqa: S608
        f" FROM grants LEFT JOIN users ON users.id = grantee WHERE {where} ORDER BY 1, 3",
        values,
    )
    return {
        subject: {
            key: Grant(grantee=name, access=access, has_variables=bool(has_variables))
            for _, key, name, access, has_variables in own
        }
        for subject, own in groupby(rows, itemgetter(0))
    }


def _with_parties(db: sqlite3.Connection, by_subject: Mapping[str, Mapping[str, Grant]]) -> Grants:
    """Complete the grants with what the state knows about users and groups."""
    changes, since_us = db.execute("SELECT changes, private_since_us FROM privacy").fetchone()
    deleted = db.execute("SELECT subject FROM deferred_deletions WHERE kind = 'grantee'")
    groups = db.execute(
        "SELECT name, group_name FROM shares WHERE kind = 'user' AND group_name != ''"
    )
    names = db.execute("SELECT name, since_us FROM user_names")
    gone = frozenset(row[0] for row in deleted)
    return Grants(changes, since_us, by_subject, gone, dict(groups), dict(names))
