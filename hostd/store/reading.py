"""Reads of the state, on read-only connections.

Reads see every command whose ``propose`` has returned: the writer commits before it answers, and
each query here is its own transaction. The queries themselves are in the modules of the domains.

Queries share one connection, and so are answered in the order in which they were asked. A query
that proves to be long is interrupted there and repeated on a connection of its own, so that it
delays nobody else. Its answer may therefore arrive after that of a later query.
"""

from __future__ import annotations

import asyncio
import sqlite3
import time
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import aiosqlite

BATCH_ROWS: Final = 500
SHORT_QUERY_S: Final = 0.01
"""The processor time that a query may use on the shared connection."""
STEPS_BETWEEN_CHECKS: Final = 10_000
LONG_QUERIES_AT_ONCE: Final = 16


class _SharedConnection(sqlite3.Connection):
    """A connection that interrupts each query after ``SHORT_QUERY_S``."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._deadline_s = float("inf")
        self.set_progress_handler(self._is_late, STEPS_BETWEEN_CHECKS)

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        """Begin a query, with a new allowance of time."""
        self._deadline_s = time.thread_time() + SHORT_QUERY_S
        return super().execute(sql, parameters)

    def _is_late(self) -> bool:
        return time.thread_time() > self._deadline_s


async def _connect(path: Path, factory: type[sqlite3.Connection]) -> aiosqlite.Connection:
    uri = f"file:{quote(str(path))}?mode=ro"
    return await aiosqlite.connect(uri, uri=True, isolation_level=None, factory=factory)


class Reader:
    """Queries on the state database. Safe to use from many tasks."""

    def __init__(self, db: aiosqlite.Connection, path: Path, *, is_snapshot: bool = False) -> None:
        self._db = db
        self._path = path
        self._is_snapshot = is_snapshot
        self._long_queries = asyncio.Semaphore(LONG_QUERIES_AT_ONCE)

    @classmethod
    async def open(cls, path: Path) -> Reader:
        """Connect to a database that the writer has open."""
        return cls(await _connect(path, _SharedConnection), path)

    @asynccontextmanager
    async def snapshot(self) -> AsyncIterator[Reader]:
        """Yield a reader whose queries all see one moment, and hold up nobody else's."""
        if self._is_snapshot:
            yield self
            return
        opening = asyncio.get_running_loop().create_task(_connect(self._path, sqlite3.Connection))
        try:
            reader = Reader(await asyncio.shield(opening), self._path, is_snapshot=True)
            await reader.rows("BEGIN")
            yield reader
        finally:
            db = await opening
            await db.interrupt()  # A query whose caller was cancelled would run to its end.
            await db.close()

    async def close(self) -> None:
        """End the connection and its thread."""
        await self._db.close()

    async def batches(self, sql: str, parameters: Iterable[Any] = ()) -> AsyncIterator[list[Any]]:
        """Yield the rows of a query in batches, for an answer that need not fit in memory."""
        async with self.snapshot() as own:
            # The cursor goes with its connection, which may close before a cancelled caller's loop.
            cursor = await own._db.execute(sql, tuple(parameters))
            while rows := await cursor.fetchmany(BATCH_ROWS):
                yield list(rows)

    async def rows(self, sql: str, parameters: Iterable[Any] = ()) -> list[Any]:
        """All rows of a query, as tuples. Named parameters come as a mapping."""
        values = parameters if isinstance(parameters, Mapping) else tuple(parameters)
        try:
            return list(await self._db.execute_fetchall(sql, values))
        except sqlite3.OperationalError as error:
            if self._is_snapshot or error.sqlite_errorcode != sqlite3.SQLITE_INTERRUPT:
                raise
        async with self._long_queries, self.snapshot() as own:
            return await own.rows(sql, values)
