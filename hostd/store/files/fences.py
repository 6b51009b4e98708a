"""The containers whose work was given up, and which therefore commit nothing any more.

Such a container may still run on a host that is cut off, and it cannot know that its work has gone
on elsewhere. So the state rejects its commits, which could come first and fail its successor. Its
host keeps the files as conflicts.

The *writers* are the containers of functions that can write to a volume. A new leader suspends
those whose hosts it has not heard (``functions/writers.py``), and their commits wait for its word.

A fence outlasts the attempt's own row, because a host may come back after its job has expired. The
commands that set and check fences are older than this table, so they use it from its schema on.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Sequence
from typing import Final, Literal

import msgspec

from hostd.errors import ConflictError
from hostd.ids import ContainerId, HostId
from hostd.store.change import Domain, Reject
from hostd.store.reading import Reader

FENCES_MAX: Final = 100_000
"""The oldest fences beyond this number are dropped. A wrong clock can therefore drop none."""
TABLES = """
CREATE TABLE fences (
    number        INTEGER PRIMARY KEY,   -- the order in which they were set
    container_id  TEXT NOT NULL,
    token         INTEGER NOT NULL,      -- attempts.token of a function's input; 0 for all its work
    UNIQUE (container_id, token)
) STRICT;

CREATE TABLE writers (
    container_id  TEXT PRIMARY KEY,
    host_id       TEXT NOT NULL,
    first_id      TEXT NOT NULL,         -- rank 0 of its gang, or the container itself
    function_id   TEXT NOT NULL,
    state         TEXT NOT NULL          -- WriterState; one that has ended has no row
) STRICT;
"""
DOMAIN = Domain(tables=TABLES, commands={})
_SUSPENDED: Final = "SELECT 1 FROM writers WHERE container_id = ? AND state = 'suspended'"


class Fence(msgspec.Struct, frozen=True, array_like=True):
    """Says that an attempt in a container was given up, or that it counts again."""

    container_id: str
    token: int = 0
    is_lifted: bool = False


WriterState = Literal["active", "suspended", "ended"]
Restraint = Literal["suspended", "given_up"]


class Writer(msgspec.Struct, frozen=True, array_like=True):
    """Describes a function's container that can write to a volume, as a row of the table does."""

    container_id: ContainerId
    host_id: HostId
    first_id: ContainerId
    function_id: str
    state: WriterState = "active"


def record_writers(db: sqlite3.Connection, writers: Sequence[Writer]) -> None:
    """Add, change and delete writers, in their order."""
    if not writers:
        return
    for writer in writers:
        if writer.state == "ended":
            db.execute("DELETE FROM writers WHERE container_id = ?", (writer.container_id,))
        else:
            values = msgspec.structs.astuple(writer)
            db.execute("INSERT OR REPLACE INTO writers VALUES (?, ?, ?, ?, ?)", values)


def record_fences(db: sqlite3.Connection, fences: Sequence[Fence]) -> None:
    """Set and lift fences, in their order."""
    if not fences:
        return
    for fence in fences:
        if fence.is_lifted:
            sql = "DELETE FROM fences WHERE container_id = ? AND token = ?"
        else:
            sql = "INSERT OR IGNORE INTO fences (container_id, token) VALUES (?, ?)"
        db.execute(sql, (fence.container_id, fence.token))
    db.execute(
        "DELETE FROM fences WHERE number <= (SELECT max(number) FROM fences) - ?", (FENCES_MAX,)
    )


def fence_lost_attempts(db: sqlite3.Connection, container_ids: Sequence[str]) -> None:
    """Fence lost attempts of jobs, sandboxes, shells and workspaces, which never count again.

    The other ranks of a gang are fenced too, because their files may rely on the lost ones.
    """
    if not container_ids:
        return
    peers = db.execute(
        "SELECT peer.container_id FROM job_attempts a JOIN job_attempts peer"
        " USING (job_id, position, number)"
        " WHERE a.container_id IN (SELECT value FROM json_each(?)) AND a.gang NOT NULL ORDER BY 1",
        (msgspec.json.encode(container_ids).decode(),),
    )
    record_fences(db, [Fence(each) for each in (*container_ids, *(row[0] for row in peers))])
    # An NFS server admits only open claims. A claim on the volume's own host stays open, because
    # that host ends the container itself, and must save the directory afterwards.
    db.executemany(
        "UPDATE live_claims SET has_ended = 1 WHERE container_id = ? AND writes AND host_id !="
        " (SELECT host_id FROM live_volumes WHERE volume_id = live_claims.volume_id)",
        [(each,) for each in container_ids],
    )


def require_unfenced(db: sqlite3.Connection, container_id: str) -> None:
    """Reject a command of a container that is fenced or suspended.

    The error has the field ``is_fenced``, and ``is_suspended`` if the leader has yet to decide.
    """
    if db.execute(_SUSPENDED, (container_id,)).fetchone():
        text = f"the leader does not know yet what runs in {container_id}"
        raise Reject(ConflictError(text, is_fenced=True, is_suspended=True))
    if db.execute("SELECT 1 FROM fences WHERE container_id = ?", (container_id,)).fetchone():
        raise Reject(ConflictError(f"the work in {container_id} was given up", is_fenced=True))


class Fences:
    """Reads the tables."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def among(self, container_ids: Collection[str]) -> list[Fence]:
        """Return the fences of these containers."""
        rows = await self._reader.rows(
            "SELECT container_id, token FROM fences"
            " WHERE container_id IN (SELECT value FROM json_each(?))",
            (msgspec.json.encode(list(container_ids)).decode(),),
        )
        return [Fence(*row) for row in rows]

    async def writers(self) -> list[Writer]:
        """Return all writers."""
        return [Writer(*row) for row in await self._reader.rows("SELECT * FROM writers")]

    async def restraint_of(self, container_id: str) -> Restraint | None:
        """Return why a container may not see others' newer files, or None if it may."""
        # The suspension is read first, because the command that ends it sets the fences.
        if await self._reader.rows(_SUSPENDED, (container_id,)):
            return "suspended"
        return "given_up" if await self.is_given_up(container_id) else None

    async def is_given_up(self, container_id: str) -> bool:
        """Return whether a container is fenced, and has no other input that still counts."""
        rows = await self._reader.rows(
            "SELECT 1 FROM fences WHERE container_id = ?1 AND NOT EXISTS"
            " (SELECT 1 FROM attempts WHERE ended_at_us = 0 AND container_id = ?1)",
            (container_id,),
        )
        return bool(rows)
