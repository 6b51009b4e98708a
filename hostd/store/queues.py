"""Queues: first in, first out, in partitions that are independent of each other.

Items stay until they are taken, unless the last ``put`` into their partition has given a time to
live. That partition is empty from the moment at which nothing was added for so long. Any other one
is dropped a day after its last item was taken, so that empty ones do not use up ``PARTITIONS_MAX``.

Positions of a partition count up without gaps, so its length is a subtraction.
"""

from __future__ import annotations

import sqlite3
from typing import NamedTuple

from hostd.errors import QueueFullError, ResourceExhaustedError
from hostd.model import QueueItems, Value
from hostd.store import objects, replies
from hostd.store.change import Change, Domain, Reject
from hostd.store.engine.deferred_deletions import defer, deferring
from hostd.store.images import NEVER_US
from hostd.store.objects import CONTENT_ID
from hostd.store.reading import Reader

ITEMS_MAX = 5_000
"""Of a partition; Modal's figure."""
PARTITIONS_MAX = 100_000
"""Of a queue; Modal's figure."""
FIRST = ITEMS_MAX + 1
"""Position of the first item ever: before it there is room for what is given back."""
ANSWER_BYTES = 4 * 2**20
"""Items of one answer: more are left for the next."""
EMPTY_KEPT_US = 86_400 * 1_000_000

TABLES = f"""
CREATE TABLE queue_partitions (
    queue_id       TEXT NOT NULL,      -- objects.content_id
    partition      TEXT NOT NULL,      -- '': the default one
    first          INTEGER NOT NULL,   -- position of the item at the front
    next           INTEGER NOT NULL,   -- position that the next item gets; first: it is empty
    expires_at_us  INTEGER NOT NULL,   -- then it is dropped, unless something is added before
    is_lasting     INTEGER NOT NULL DEFAULT 1,   -- 1: it has no time to live
    PRIMARY KEY (queue_id, partition)
) STRICT;
CREATE INDEX queue_partitions_by_expiry ON queue_partitions (expires_at_us);

CREATE TABLE queue_items (
    queue_id   TEXT NOT NULL,          -- with partition: queue_partitions
    partition  TEXT NOT NULL,
    position   INTEGER NOT NULL,       -- first <= position < next
    data       BLOB NOT NULL,          -- the pickle of the item, unless it is a blob
    blob       TEXT,                   -- blake3:…, the blob with the item
    PRIMARY KEY (queue_id, partition, position)
) STRICT;
CREATE INDEX queue_items_by_blob ON queue_items (blob) WHERE blob IS NOT NULL;
CREATE TRIGGER queue_partitions_go AFTER DELETE ON objects WHEN old.kind = 'queue' BEGIN
    {deferring("queue", "old.content_id")};
END;
CREATE TRIGGER queue_items_go AFTER DELETE ON queue_partitions BEGIN
    DELETE FROM queue_items WHERE queue_id = old.queue_id AND partition = old.partition;
END;

CREATE TABLE partition_counts (
    queue_id    TEXT PRIMARY KEY,      -- objects.content_id
    partitions  INTEGER NOT NULL       -- its rows in queue_partitions; without any it has no row
) STRICT, WITHOUT ROWID;
CREATE TRIGGER partition_counts_grow AFTER INSERT ON queue_partitions BEGIN
    INSERT INTO partition_counts VALUES (new.queue_id, 1)
        ON CONFLICT (queue_id) DO UPDATE SET partitions = partitions + 1;
END;
CREATE TRIGGER partition_counts_shrink AFTER DELETE ON queue_partitions BEGIN
    UPDATE partition_counts SET partitions = partitions - 1 WHERE queue_id = old.queue_id;
    DELETE FROM partition_counts WHERE queue_id = old.queue_id AND partitions = 0;
END;
"""  # noqa: S608 - constants

# --- commands -------------------------------------------------------------------------------------


class PutItems(Change, frozen=True, kw_only=True):
    """Append items, all or none. Rejected when they do not fit."""

    queue_id: str
    partition: str = ""
    items: tuple[Value, ...]
    ttl_us: int | None = None
    request_id: str


class TakeItems(Change, frozen=True, kw_only=True):
    """Take up to so many items from the front; its proposer gets them."""

    queue_id: str
    partition: str = ""
    count: int = 1
    request_id: str


class ReturnItems(Change, frozen=True, kw_only=True):
    """Who took items does not want them: they go back to the front. Says how many.

    Whether that ``TakeItems`` came already or is still on its way: afterwards it has taken nothing.
    """

    queue_id: str
    partition: str = ""
    request_id: str


class ClearQueue(Change, frozen=True, kw_only=True):
    """Drop the items of a partition; None: of all."""

    queue_id: str
    partition: str | None = ""


class DropExpiredPartitions(Change, frozen=True, kw_only=True):
    """Drop partitions to which nothing was added for long."""


# --- what they do ---------------------------------------------------------------------------------


class _Partition(NamedTuple):
    first: int
    next: int


def _live(db: sqlite3.Connection, queue_id: str, partition: str, at_us: int) -> _Partition | None:
    row = db.execute(
        "SELECT first, next FROM queue_partitions"
        " WHERE queue_id = ? AND partition = ? AND expires_at_us > ?",
        (queue_id, partition, at_us),
    ).fetchone()
    return None if row is None else _Partition(*row)


def _put(db: sqlite3.Connection, _index: int, command: PutItems) -> int:
    """How many items the partition has now."""
    queue, partition = objects.require(db, command.queue_id, "queue"), command.partition
    done = replies.recall(db, command.request_id, int)
    if done is not None:
        return done
    live = _live(db, queue, partition, command.at_us)
    _check_room(db, queue, command, live)
    if live is None:
        db.execute(
            "DELETE FROM queue_partitions WHERE queue_id = ? AND partition = ?", (queue, partition)
        )
    first, position = live or _Partition(FIRST, FIRST)
    db.executemany(
        "INSERT INTO queue_items (queue_id, partition, position, data, blob)"
        " VALUES (?, ?, ?, ?, ?)",
        [(queue, partition, at, v.data, v.blob) for at, v in enumerate(command.items, position)],
    )
    position += len(command.items)
    is_lasting = command.ttl_us is None
    expires_at_us = NEVER_US if command.ttl_us is None else command.at_us + command.ttl_us
    db.execute(
        "INSERT INTO queue_partitions VALUES (?1, ?2, ?3, ?4, ?5, ?6)"
        " ON CONFLICT DO UPDATE SET next = ?4, expires_at_us = ?5, is_lasting = ?6",
        (queue, partition, first, position, expires_at_us, is_lasting),
    )
    replies.remember(db, command.request_id, command.at_us, position - first)
    return position - first


def _check_room(
    db: sqlite3.Connection, queue: str, command: PutItems, live: _Partition | None
) -> None:
    there = live.next - live.first if live is not None else 0
    if there + len(command.items) > ITEMS_MAX:
        raise Reject(
            QueueFullError(
                f"queue partition has {there} items, {len(command.items)} more do not fit:"
                f" at most {ITEMS_MAX} may wait",
                hint="take items first, or use more partitions",
            )
        )
    if live is None and _count_partitions(db, queue) >= PARTITIONS_MAX:
        raise Reject(ResourceExhaustedError(f"queue has {PARTITIONS_MAX} partitions, the limit"))


def _count_partitions(db: sqlite3.Connection, queue: str) -> int:
    found = db.execute("SELECT partitions FROM partition_counts WHERE queue_id = ?", (queue,))
    return int((found.fetchone() or (0,))[0])


def _move_front(
    db: sqlite3.Connection, queue: str, command: TakeItems | ReturnItems, first: int
) -> None:
    """Set a partition's first position. A lasting partition expires only while it is empty."""
    db.execute(
        "UPDATE queue_partitions SET first = ?3,"
        " expires_at_us = iif(is_lasting, iif(?3 = next, ?4, ?5), expires_at_us)"
        " WHERE queue_id = ?1 AND partition = ?2",
        (queue, command.partition, first, command.at_us + EMPTY_KEPT_US, NEVER_US),
    )


def _take(db: sqlite3.Connection, _index: int, command: TakeItems) -> QueueItems:
    queue, partition = objects.require(db, command.queue_id, "queue"), command.partition
    done = replies.recall(db, command.request_id, QueueItems)
    if done is not None:
        return done
    live = _live(db, queue, partition, command.at_us)
    if live is None or live.first == live.next:
        return QueueItems(items=[])
    items: list[Value] = []
    size = 0
    end = min(live.next, live.first + command.count)
    for data, blob in db.execute(
        "SELECT data, blob FROM queue_items"
        " WHERE queue_id = ? AND partition = ? AND position >= ? AND position < ?"
        " ORDER BY position",
        (queue, partition, live.first, end),
    ):
        size += len(data)
        if items and size > ANSWER_BYTES:
            break
        items.append(Value(data=data, blob=blob))
    first = live.first + len(items)
    key = (queue, partition, first)
    db.execute("DELETE FROM queue_items WHERE queue_id = ? AND partition = ? AND position < ?", key)
    _move_front(db, queue, command, first)
    taken = QueueItems(items=items, last=first - 1, more=first < end)
    blobs = [item.blob for item in items if item.blob is not None]
    replies.remember(db, command.request_id, command.at_us, taken, blobs)
    return taken


def _return(db: sqlite3.Connection, _index: int, command: ReturnItems) -> int:
    queue = objects.require(db, command.queue_id, "queue")
    taken = replies.recall(db, command.request_id, QueueItems) or QueueItems(items=[])
    live = _live(db, queue, command.partition, command.at_us)
    if live is not None and taken.items:
        key = (queue, command.partition)
        first = live.first - len(taken.items)
        db.executemany(
            "INSERT INTO queue_items (queue_id, partition, position, data, blob)"
            " VALUES (?, ?, ?, ?, ?)",
            [(*key, at, v.data, v.blob) for at, v in enumerate(taken.items, first)],
        )
        _move_front(db, queue, command, first)
    replies.remember(db, command.request_id, command.at_us, QueueItems(items=[]))
    return len(taken.items)


def _clear(db: sqlite3.Connection, index: int, command: ClearQueue) -> int:
    """How many partitions were dropped."""
    queue = objects.require(db, command.queue_id, "queue")
    if command.partition is not None:
        sql = "DELETE FROM queue_partitions WHERE queue_id = ? AND partition = ?"
        return db.execute(sql, (queue, command.partition)).rowcount
    if partitions := _count_partitions(db, queue):
        objects.replace_content(db, index, queue, "queue")
    return partitions


def _drop_expired(db: sqlite3.Connection, _index: int, command: DropExpiredPartitions) -> None:
    defer(db, "old partitions", command.at_us)


DOMAIN = Domain(
    tables=TABLES,
    commands={
        PutItems: _put,
        TakeItems: _take,
        ReturnItems: _return,
        ClearQueue: _clear,
        DropExpiredPartitions: _drop_expired,
    },
)

# --- queries --------------------------------------------------------------------------------------


class Queues:
    """What queues hold. Every query leaves out what has expired at ``now_us``."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def length(self, queue_id: str, partition: str | None, *, now_us: int) -> int:
        """How many items a partition has; None: all partitions together."""
        chosen = "?2 IS NULL" if partition is None else "partition = ?2"
        rows = await self._reader.rows(
            "SELECT coalesce(sum(next - first), 0) FROM queue_partitions"  # noqa: S608
            f" WHERE queue_id = {CONTENT_ID} AND {chosen} AND expires_at_us > ?3",
            (queue_id, partition, now_us),
        )
        return int(rows[0][0])

    async def can_take(
        self, queue_id: str, partition: str, request_id: str, *, now_us: int
    ) -> bool:
        """Whether ``TakeItems`` would answer with items: new ones, or those of its first try."""
        rows = await self._reader.rows(
            "SELECT EXISTS (SELECT 1 FROM replies WHERE request_id = ?4) OR EXISTS ("  # noqa: S608
            f"SELECT 1 FROM queue_partitions WHERE queue_id = {CONTENT_ID} AND partition = ?2"
            " AND first < next AND expires_at_us > ?3)",
            (queue_id, partition, now_us, request_id),
        )
        return bool(rows[0][0])

    async def items(self, queue_id: str, partition: str, *, after: int, now_us: int) -> QueueItems:
        """Items behind a position, about 4 MiB at most; they stay."""
        if not await self.length(queue_id, partition, now_us=now_us):
            return QueueItems(items=[], last=after)
        rows = await self._reader.rows(
            "SELECT position, data, blob FROM (SELECT *, sum(length(data)) OVER (ORDER BY position)"  # noqa: S608
            " - length(data) AS before FROM (SELECT * FROM queue_items"
            f" WHERE queue_id = {CONTENT_ID}"
            " AND partition = ? AND position > ? ORDER BY position LIMIT 1000)) WHERE before < ?",
            (queue_id, partition, after, ANSWER_BYTES),
        )
        items = [Value(data=row[1], blob=row[2]) for row in rows]
        return QueueItems(items=items, last=rows[-1][0] if rows else after, more=bool(rows))

    async def has_expired(self, now_us: int) -> bool:
        """Whether ``DropExpiredPartitions`` would delete something."""
        sql = "SELECT 1 FROM queue_partitions WHERE expires_at_us <= ? LIMIT 1"
        return bool(await self._reader.rows(sql, (now_us,)))
