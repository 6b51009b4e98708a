"""Sandboxes with their memory, as they were at one moment. A row keeps the images that it names."""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.errors import NotFoundError
from hostd.ids import HostId, ImageId
from hostd.model import SandboxRequest
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE memory_snapshots (
    id             TEXT PRIMARY KEY,   -- sn-…
    snapshot       TEXT NOT NULL,      -- JSON of MemorySnapshot
    expires_at_us  INTEGER NOT NULL
) STRICT;
"""


class MemorySnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """All that a sandbox needs to go on where another one was."""

    id: str
    sandbox_id: str
    host_id: HostId
    """Where it was taken: the processor and the gVisor of that host fit for certain."""
    hostname: str
    request: SandboxRequest
    """With the image of its files, and the network policy that it had last."""
    memory: ImageId
    """gVisor's checkpoint. Secrets are in it, so it is not among the images that the API shows."""
    mounted: dict[str, ImageId]
    """What ``mount_image`` showed, with its changes, by path."""
    expires_at_us: int
    owner: str = ""
    """Of the sandbox."""


class RecordMemorySnapshot(Change, frozen=True, kw_only=True):
    """Its content is stored."""

    snapshot: MemorySnapshot


class DropExpiredMemorySnapshots(Change, frozen=True, kw_only=True):
    """Let the content of those go whose time is over."""


def _record(db: sqlite3.Connection, _index: int, command: RecordMemorySnapshot) -> None:
    snapshot = command.snapshot
    db.execute(
        "INSERT OR IGNORE INTO memory_snapshots VALUES (?, ?, ?)",
        (snapshot.id, msgspec.json.encode(snapshot).decode(), snapshot.expires_at_us),
    )


def _drop_expired(db: sqlite3.Connection, _index: int, command: DropExpiredMemorySnapshots) -> None:
    db.execute("DELETE FROM memory_snapshots WHERE expires_at_us <= ?", (command.at_us,))


DOMAIN = Domain(
    tables=TABLES,
    commands={RecordMemorySnapshot: _record, DropExpiredMemorySnapshots: _drop_expired},
)


class MemorySnapshots:
    """What the state knows about them."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def get(self, snapshot_id: str, now_us: int) -> MemorySnapshot:
        """By its whole id; NotFoundError."""
        sql = "SELECT snapshot FROM memory_snapshots WHERE id = ? AND expires_at_us > ?"
        if not (rows := await self._reader.rows(sql, (snapshot_id, now_us))):
            raise NotFoundError(f"snapshot {snapshot_id:.80} does not exist, or has expired")
        return msgspec.json.decode(rows[0][0], type=MemorySnapshot)

    async def has_expired(self, now_us: int) -> bool:
        """Whether there are any to drop."""
        sql = "SELECT 1 FROM memory_snapshots WHERE expires_at_us <= ? LIMIT 1"
        return bool(await self._reader.rows(sql, (now_us,)))
