"""Gives ``history.db`` of any release the tables and indexes that it has since 0.7.0.

Releases have added tables and indexes without raising the file's version above 3.
"""

from __future__ import annotations

import json
import re
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Final

from hostd.errors import StorageFullError
from hostd.migrations.sql import run_script, transaction

_VERSION: Final = 3
_ADD_PARENTS: Final = """
ALTER TABLE calls ADD COLUMN parent TEXT;
CREATE INDEX calls_by_parent ON calls (parent) WHERE parent IS NOT NULL;
PRAGMA user_version = 3;
"""
_ADD_MISSING: Final = """
CREATE TABLE IF NOT EXISTS events (
    id TEXT PRIMARY KEY, at_us INTEGER NOT NULL, app_id TEXT NOT NULL, record BLOB NOT NULL
) STRICT;
CREATE TABLE IF NOT EXISTS apps (
    id TEXT PRIMARY KEY, at_us INTEGER NOT NULL, record BLOB NOT NULL
) STRICT;
CREATE TABLE IF NOT EXISTS builds (
    id TEXT PRIMARY KEY, at_us INTEGER NOT NULL, record BLOB NOT NULL
) STRICT;
CREATE INDEX IF NOT EXISTS events_by_time ON events (at_us);
CREATE INDEX IF NOT EXISTS apps_by_time ON apps (at_us);
CREATE INDEX IF NOT EXISTS builds_by_time ON builds (at_us);
CREATE INDEX IF NOT EXISTS calls_by_state
    ON calls (json_extract(CAST(record AS TEXT), '$.state'), at_us);
CREATE INDEX IF NOT EXISTS calls_by_app_and_state
    ON calls (app_id, json_extract(CAST(record AS TEXT), '$.state'), at_us);
CREATE INDEX IF NOT EXISTS calls_by_budget
    ON calls ((json_extract(CAST(record AS TEXT), '$.is_request') IS 1), at_us);
CREATE INDEX IF NOT EXISTS events_by_budget ON events (app_id, at_us);
"""
_DROP_OPEN_CALLS: Final = """
DELETE FROM calls WHERE json_extract(CAST(record AS TEXT), '$.state') IN ('queued', 'running')
"""
"""Releases before 0.5.0 adopted such records around elections, and never updated them."""
_LAST_EVENT_IS_OLD: Final = """
SELECT json_type(CAST(record AS TEXT), '$.private_text') IS NULL FROM events
ORDER BY rowid DESC LIMIT 1
"""
_PRIVATE_REQUESTS: Final = re.compile(r"POST /api/v1/(slurm/)?jobs$|\w+ /api/v1/cluster/settings/")
_PRIVATE_REPAIRS: Final = ("End a container", "Delete the files", "Make a backup")
_LOST_NOTIFICATIONS: Final = "Give up notifications"


def _keep_events_private(db: sqlite3.Connection) -> None:
    """Releases up to 0.7.0 wrote command lines, paths and addresses into the text for everybody."""
    if db.execute(_LAST_EVENT_IS_OLD).fetchone() != (1,):
        return
    for rowid, record in db.execute("SELECT rowid, record FROM events").fetchall():
        event = json.loads(record)
        if "private_text" in event:
            continue
        event["private_text"] = ""
        if _PRIVATE_REQUESTS.match(event["request"]):
            user = event["actor"].partition(" (")[0]
            event |= {"private_text": event.get("text", ""), "text": "", "user": user}
        elif not event["request"] and event["action"].startswith(_PRIVATE_REPAIRS):
            event |= {"private_text": event.get("text", ""), "text": ""}
        elif event["action"].startswith(_LOST_NOTIFICATIONS):
            text = f"{event['action']} ({event['target']})"
            event |= {"private_text": text, "action": _LOST_NOTIFICATIONS, "target": ""}
        row = json.dumps(event).encode(), rowid
        db.execute("UPDATE events SET record = ? WHERE rowid = ?", row)


def migrate(data_dir: Path) -> None:
    """Add what is missing. A file that has everything is not written to."""
    path = data_dir / "history.db"
    if not path.exists():
        return
    try:
        with closing(sqlite3.connect(path, isolation_level=None)) as db, transaction(db):
            (version,) = db.execute("PRAGMA user_version").fetchone()
            if not 0 < version <= _VERSION:
                return
            if version < _VERSION:
                run_script(db, _ADD_PARENTS)
            run_script(db, _ADD_MISSING)
            db.execute(_DROP_OPEN_CALLS)
            _keep_events_private(db)
    except sqlite3.DatabaseError as error:
        if error.sqlite_errorname in ("SQLITE_FULL", "SQLITE_IOERR_WRITE", "SQLITE_IOERR_SHMSIZE"):
            raise StorageFullError(
                f"{path} cannot be migrated: {error}", hint="free space in data_dir"
            ) from error
        # The history sets a damaged file aside when it opens it, and begins a new one.
        if not error.sqlite_errorname.startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
            raise
