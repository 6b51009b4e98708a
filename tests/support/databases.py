"""Makes SQLite databases in memory, and compares databases by their tables and their rows."""

import re
import sqlite3
from contextlib import closing


class _ClosedWhenDropped(sqlite3.Connection):
    def __del__(self):
        self.close()


def in_memory(**options):
    """Return a database that nobody needs to close."""
    options = {"factory": _ClosedWhenDropped, "check_same_thread": False, **options}
    return sqlite3.connect(":memory:", **options)


def definitions(path):
    """Return the SQL of each table, index and trigger, without comments and white space."""
    with closing(sqlite3.connect(path)) as db:
        rows = db.execute("SELECT name, sql FROM sqlite_master WHERE sql NOT NULL").fetchall()
    return {name: re.sub(r"--.*|\s", "", sql) for name, sql in rows}


def rows_by_table(path):
    """Return all rows of each table."""
    with closing(sqlite3.connect(path)) as db:
        names = db.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
        return {name: db.execute(f"SELECT * FROM {name}").fetchall() for (name,) in names}


def replicated_rows(path):
    """Return the rows that must be equal on all replicas of a state."""
    return {name: rows for name, rows in rows_by_table(path).items() if name not in ("meta", "log")}


def query(path, sql):
    with closing(sqlite3.connect(path)) as db:
        return db.execute(sql).fetchall()
