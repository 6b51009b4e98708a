"""Counts the steps that queries take in SQLite's virtual machine, which no load can change."""

import sqlite3
from collections.abc import Mapping

from hostd.store import schema
from tests.support.databases import in_memory


class Counting:
    """A ``Reader`` that counts the steps of its queries."""

    def __init__(self, db: sqlite3.Connection, every: int = 1) -> None:
        self.db, self.steps, self._every = db, 0, every

    def run(self, sql, parameters):
        self.db.set_progress_handler(self._step, self._every)
        values = parameters if isinstance(parameters, Mapping) else tuple(parameters)
        rows = self.db.execute(sql, values).fetchall()
        self.db.set_progress_handler(None, 1)
        return rows

    async def rows(self, sql, parameters=()):
        return self.run(sql, parameters)

    def _step(self) -> None:
        self.steps += self._every


def state() -> sqlite3.Connection:
    db = in_memory(isolation_level=None)
    schema.migrate(db, identity="me")
    return db
