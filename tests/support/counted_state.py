"""A state in memory that applies commands, and counts the steps of SQLite's virtual machine."""

from hostd.store import domains, schema
from hostd.store.engine.deferred_deletions import ContinueDeletions, has_deferred
from tests.support.databases import in_memory

STEPS_PER_TICK = 20
EMPTY = {"TEXT": "''", "BLOB": "x''"}


class CountedState:
    """It also stands in for a ``Reader``."""

    def __init__(self, db=None):
        self.db = db or in_memory(isolation_level=None)
        schema.migrate(self.db, identity="me")
        self.most_steps = 0
        """The work of the largest command so far."""
        self._index = 0

    def fill(self, table, count, **values):
        """Add rows. Each value is SQL, in which ``n`` counts from 1. Other columns are empty."""
        if table == "jobs":
            values.setdefault("program", "'{}'")
        columns = self.db.execute(f"PRAGMA table_info({table})").fetchall()
        for _, name, kind, is_required, default, _ in columns:
            if is_required and default is None:
                values.setdefault(name, EMPTY.get(kind, 0))
        self.db.execute(
            "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers LIMIT ?)"
            f" INSERT INTO {table} ({', '.join(values)})"
            f" SELECT {', '.join(map(str, values.values()))} FROM numbers",
            (count,),
        )

    def counted(self, work, *arguments):
        ticks = []
        self.db.set_progress_handler(lambda: ticks.append(0), STEPS_PER_TICK)
        try:
            return work(*arguments)
        finally:
            self.db.set_progress_handler(None, 1)
            self.most_steps = max(self.most_steps, len(ticks) * STEPS_PER_TICK)

    def apply(self, command):
        self._index += 1
        return self.counted(domains.apply, self.db, self._index, command)

    def finish_deletions(self):
        while has_deferred(self.db):
            self.apply(ContinueDeletions(at_us=1))

    def count(self, rows):
        return self.db.execute(f"SELECT count(*) FROM {rows}").fetchone()[0]

    async def rows(self, sql, parameters=()):
        return self.db.execute(sql, tuple(parameters)).fetchall()
