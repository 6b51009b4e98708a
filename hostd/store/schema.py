"""The state database: its log, and how a file is opened. Other tables: see ``domains.py``.

The state database (``<data_dir>/state.db``) holds two things in one file, so that one transaction
moves both and a power cut cannot separate them: the log of commands and the state they made. Every
table is STRICT. Times are microseconds since the Unix epoch and come from inside the commands.

Any change of a table needs a new ``SCHEMA_VERSION`` and a step in ``hostd/migrations/``.
"""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.errors import VersionMismatchError
from hostd.migrations import migrate_state
from hostd.store import domains
from hostd.store.raft import Membership

SCHEMA_VERSION = 9
"""Keep the form of this line: a running daemon reads it from the wheel that it will install."""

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
    epoch       INTEGER NOT NULL,      -- grows when a lost majority is given up (recovery.py)
    migrated_at INTEGER NOT NULL DEFAULT 0,  -- applied, as of the last migration; 0: there was none
    switch      TEXT NOT NULL DEFAULT ''     -- JSON of BeginSwitch (engine/switch.py), or empty
) STRICT;
"""

ETCD_LOG = "CREATE TABLE etcd_log (name TEXT NOT NULL) STRICT"
"""One row, and only in a state whose log is in etcd: what its keys there begin with."""
DROP_ETCD_LOG = "DROP TABLE IF EXISTS etcd_log"


def version_of(db: sqlite3.Connection) -> int:
    """The schema version of an open state database; 0 for a new file."""
    return int(db.execute("PRAGMA user_version").fetchone()[0])


def etcd_log_of(db: sqlite3.Connection) -> str:
    """The name of the state's log in etcd; empty when it has none."""
    if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'etcd_log'").fetchone() is None:
        return ""
    return str(db.execute("SELECT name FROM etcd_log").fetchone()[0])


def migrate(db: sqlite3.Connection, *, identity: str, joins: bool = False) -> None:
    """Give a new database its tables, or migrate an older one, in one transaction.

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
    if version == 0:
        tables = TABLES + domains.TABLES
        db.executescript(f"BEGIN; {tables} PRAGMA user_version = {SCHEMA_VERSION}; COMMIT;")
    elif version < SCHEMA_VERSION:
        migrate_state(db)
    members = Membership() if joins else Membership(voters=(identity,))
    db.execute(
        "INSERT OR IGNORE INTO meta VALUES (1, 0, zeroblob(16), ?, 0, '', ?, 0, 0, 0, 0, '')",
        (identity, msgspec.json.encode(members).decode()),
    )
