"""Reads of the state: one read-only connection.

Reads see every command whose ``propose`` has returned: the writer commits before it answers, and
each query here is its own transaction. The queries themselves are in the modules of the domains.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import aiosqlite

BATCH_ROWS: Final = 500


class Reader:
    """Queries on the state database. Safe to use from many tasks: queries run one after another."""

    def __init__(self, db: aiosqlite.Connection, path: Path) -> None:
        self._db = db
        self._path = path

    @classmethod
    async def open(cls, path: Path) -> Reader:
        """Connect to a database that the writer has open."""
        uri = f"file:{quote(str(path))}?mode=ro"
        return cls(await aiosqlite.connect(uri, uri=True, isolation_level=None), path)

    @asynccontextmanager
    async def snapshot(self) -> AsyncIterator[Reader]:
        """Yield a reader whose queries all see one moment, and hold up nobody else's."""
        opening = asyncio.get_running_loop().create_task(self.open(self._path))
        try:
            reader = await asyncio.shield(opening)
            await reader.rows("BEGIN")
            yield reader
        finally:
            await (await opening).close()

    async def close(self) -> None:
        """End the connection and its thread."""
        await self._db.close()

    async def batches(self, sql: str, parameters: Iterable[Any] = ()) -> AsyncIterator[list[Any]]:
        """Yield the rows of a query in batches, for an answer that need not fit in memory."""
        async with self.snapshot() as own, own._db.execute(sql, tuple(parameters)) as cursor:
            while rows := await cursor.fetchmany(BATCH_ROWS):
                yield list(rows)

    async def rows(self, sql: str, parameters: Iterable[Any] = ()) -> list[Any]:
        """All rows of a query, as tuples."""
        return list(await self._db.execute_fetchall(sql, tuple(parameters)))
