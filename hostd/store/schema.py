"""The state database: its log, and how an old file is migrated. Other tables: see ``domains.py``.

The state database (``<data_dir>/state.db``) holds two things in one file, so that one transaction
moves both and a power cut cannot separate them: the log of commands and the state they made. Every
table is STRICT. Times are microseconds since the Unix epoch and come from inside the commands.

``SCHEMA_VERSION`` history:
    1  the first
    2  memory_snapshots
    3  the domains with ``since=3``. A file gets their tables when it is opened, and the number when
       all hosts know it (``versions.RaiseSchema``): until then the version before can read it.
    4  the domains with ``since=4``, in the same way
    5  the domains with ``since=5``, in the same way
    6  the domains with ``since=6``, in the same way
    7  the domains with ``since=7``, in the same way
    8  the domains with ``since=8``, in the same way
"""

from __future__ import annotations

import re
import sqlite3

import msgspec

from hostd.errors import VersionMismatchError
from hostd.store import domains
from hostd.store.raft import Membership
from hostd.store.versions import version_of

SCHEMA_VERSION = 8

TABLES = """
CREATE TABLE log (
    log_index   INTEGER PRIMARY KEY,   -- counts from 1 without gaps; the oldest rows are deleted
    term        INTEGER NOT NULL,      -- of the leader that appended it; never falls
    kind        INTEGER NOT NULL,      -- raft.Kind: a command, a term's first entry, or the members
    proposal    INTEGER NOT NULL,      -- by which its proposer finds it again; 0: nobody waits
    command     BLOB NOT NULL,         -- JSON of a command (domains.encode) or of raft.Membership
    chain       BLOB NOT NULL          -- 16 bytes: BLAKE2b(chain before, log_index, term, command)
) STRICT;

CREATE TABLE meta (
    one         INTEGER PRIMARY KEY CHECK (one = 1),   -- a table of one row
    applied     INTEGER NOT NULL,      -- log_index of the last entry the tables below contain
    chain       BLOB NOT NULL,         -- chain of that row; 16 zero bytes before the first
    identity    TEXT NOT NULL,         -- random, made with the file: a wiped host is a new member
    term        INTEGER NOT NULL,      -- the latest term this member has seen
    vote        TEXT NOT NULL,         -- whom it voted for in that term; empty: nobody
    members     TEXT NOT NULL,         -- JSON of raft.Membership as of applied
    members_at  INTEGER NOT NULL,      -- log_index of the entry that set it; 0: the founder's
    base_term   INTEGER NOT NULL,      -- term of the entry before the first one in log
    epoch       INTEGER NOT NULL       -- grows when a lost majority is given up (recovery.py)
) STRICT;
"""

ETCD_LOG = "CREATE TABLE etcd_log (name TEXT NOT NULL) STRICT"
"""One row, and only in a state whose log is in etcd: what its keys there begin with."""
DROP_ETCD_LOG = "DROP TABLE IF EXISTS etcd_log"

MIGRATIONS: dict[int, str] = {0: TABLES + domains.tables_new_in(1), 1: domains.tables_new_in(2)}
"""Version of a file to the statements that bring it to the next version."""
ADDED_TABLES = re.sub(
    r"CREATE (TABLE|TRIGGER|(UNIQUE )?INDEX) ",
    r"\g<0>IF NOT EXISTS ",
    "".join(map(domains.tables_new_in, range(3, SCHEMA_VERSION + 1))),
)
"""Statements that add the tables of schema 3 and later to a file, which may have them already."""
DROPPED_INDEXES = "DROP INDEX IF EXISTS uploads_by_digest;"
"""Each uploaded file would cost a random page of this index, and no frequent query reads it."""


def etcd_log_of(db: sqlite3.Connection) -> str:
    """The name of the state's log in etcd; empty when it has none."""
    if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'etcd_log'").fetchone() is None:
        return ""
    return str(db.execute("SELECT name FROM etcd_log").fetchone()[0])


def migrate(db: sqlite3.Connection, *, identity: str, joins: bool = False) -> None:
    """Give the open database all tables of ``SCHEMA_VERSION``; one transaction per version.

    Args:
        db: the write connection, in autocommit mode.
        identity: what a new file shall be called.
        joins: a new file waits to be added to a cluster; otherwise it is one.

    Raises:
        VersionMismatchError: a newer hostd wrote the file.
    """
    version = version_of(db)
    if version > SCHEMA_VERSION:
        raise VersionMismatchError(
            f"state.db has schema {version}, this hostd knows up to {SCHEMA_VERSION}",
            hint="install the hostd version that wrote it, or a newer one; to go back instead,"
            " restore the rollback copy (docs/admin/upgrades.md)",
        )
    while version in MIGRATIONS:
        statements = (
            f"BEGIN IMMEDIATE; {MIGRATIONS[version]} PRAGMA user_version = {version + 1}; COMMIT;"
        )
        db.executescript(statements)
        version += 1
    db.executescript(f"BEGIN; {ADDED_TABLES} {DROPPED_INDEXES} COMMIT;")
    members = Membership() if joins else Membership(voters=(identity,))
    db.execute(
        "INSERT OR IGNORE INTO meta VALUES (1, 0, zeroblob(16), ?, 0, '', ?, 0, 0, 0)",
        (identity, msgspec.json.encode(members).decode()),
    )
