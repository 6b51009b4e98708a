"""Kills the opening of a data directory at each of its steps, each time in a fresh copy.

Run it as ``python -m tests.support.killed_starts DATA TOP``. It leaves the copies in ``TOP``.
"""

import itertools
import os
import shutil
import signal
import sqlite3
import sys
from contextlib import closing
from functools import partial
from pathlib import Path

from hostd.migrations import migrate_directory
from hostd.store import recovery
from hostd.store.disk import Disk
from hostd.store.rollback.copies import make_rollback_copy

FILE_EVENTS = frozenset({"open", "os.rename", "os.remove", "os.rmdir"})


def open_directory(data: Path) -> Path:
    """Do what a daemon's start does to the files of an earlier release, in the same order."""
    make_rollback_copy(data)
    migrate_directory(data)
    recovery.restore_staged(data / "state.db")
    with closing(Disk(data / "state.db", ballast_bytes=0)) as disk:
        disk.open()
    return data


def _open_until(data: Path, last: int) -> None:
    """Die before the SQL statement or the operation on a file that has this number."""
    numbers, connect = itertools.count(), sqlite3.connect

    def count():
        if next(numbers) == last:
            os.kill(os.getpid(), signal.SIGKILL)

    def on_statement(db, sql):
        # A kill rolls back a whole transaction, so a sample of the hundreds in one is enough.
        if not db.in_transaction or sql.startswith("COMMIT") or len(sql) % 20 == 0:
            count()

    def on_event(name, arguments):
        if name in FILE_EVENTS and str(arguments[0]).startswith(str(data)):
            count()

    def traced(*arguments, **options):
        db = connect(*arguments, **options)
        db.execute("PRAGMA cache_size = 1")  # Uncommitted pages reach the disk.
        db.set_trace_callback(partial(on_statement, db))
        return db

    sqlite3.connect = traced
    sys.addaudithook(on_event)
    open_directory(data)


def main(source: Path, top: Path) -> int:
    for last in itertools.count():
        data = shutil.copytree(source, top / str(last))
        if (pid := os.fork()) == 0:
            _open_until(data, last)
            os._exit(0)
        if (status := os.waitpid(pid, 0)[1]) != signal.SIGKILL:
            break
    return os.waitstatus_to_exitcode(status)


if __name__ == "__main__":
    sys.exit(main(*map(Path, sys.argv[1:])))
