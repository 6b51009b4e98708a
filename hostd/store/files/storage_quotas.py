"""Each user's quota for all that they store.

Only the leader can measure what a user stores, because that needs every index. It records the
figure here for the other hosts. Commits of containers add to it at once, so those that race between
two measurements cannot pass the quota together.
"""

from __future__ import annotations

import sqlite3
from typing import NamedTuple

from hostd.errors import QuotaExceededError
from hostd.shared.units import size_text
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE storage_quotas (
    user_id     TEXT PRIMARY KEY,
    size_bytes  INTEGER NOT NULL,
    used_bytes  INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE TRIGGER storage_quota_goes_with_user AFTER DELETE ON users BEGIN
    DELETE FROM storage_quotas WHERE user_id = old.id;
END;
"""
MAKE_ROOM = "hostctl disk --lab shows what takes the space, and how to free it"
_SELECT = "SELECT id, name, size_bytes, used_bytes FROM storage_quotas JOIN users ON id = user_id"
OF_VOLUME = f"{_SELECT} WHERE user_id = (SELECT owner FROM objects o WHERE o.id = ?)"  # noqa: S608


class StorageQuota(NamedTuple):
    """A user's quota, and how much of it is used."""

    user_id: str
    user: str
    size_bytes: int
    used_bytes: int

    @property
    def excess(self) -> str:
        """A sentence if the user stores more than the quota, and otherwise nothing."""
        if self.used_bytes <= self.size_bytes:
            return ""
        used, limit = size_text(self.used_bytes), size_text(self.size_bytes)
        return f"{self.user} stores {used}, which is over the quota of {limit}; {MAKE_ROOM}"

    def refusal(self, growth: int) -> QuotaExceededError | None:
        """Return the error for a change that adds so many bytes, if it does not fit."""
        if growth <= 0 or (total := self.used_bytes + growth) <= self.size_bytes:
            return None
        return QuotaExceededError(
            f"{self.user} would store {total:,} bytes, the quota is {self.size_bytes:,}",
            hint=f"{MAKE_ROOM}; or ask an operator for more: hostctl user quota",
        )


class SetStorageQuota(Change, frozen=True, kw_only=True):
    """Limit what a user stores. None lifts the limit."""

    user_id: str
    size_bytes: int | None


class RecordStorageUse(Change, frozen=True, kw_only=True):
    """Record what the leader has measured, by the users' ids."""

    used_bytes: dict[str, int]


def charge_commit(db: sqlite3.Connection, volume_id: str, growth: int) -> None:
    """Add a container's commit to the use of the volume's owner, or reject it."""
    for quota in map(StorageQuota._make, db.execute(OF_VOLUME, (volume_id,)).fetchall()):
        if error := quota.refusal(growth):
            raise Reject(error)
        _set_use(db, quota.user_id, quota.used_bytes + max(growth, 0))


def _set_use(db: sqlite3.Connection, user_id: str, used_bytes: int) -> None:
    db.execute("UPDATE storage_quotas SET used_bytes = ? WHERE user_id = ?", (used_bytes, user_id))


def _set_quota(db: sqlite3.Connection, _index: int, command: SetStorageQuota) -> None:
    if command.size_bytes is None:
        db.execute("DELETE FROM storage_quotas WHERE user_id = ?", (command.user_id,))
        return
    db.execute(
        "INSERT INTO storage_quotas SELECT id, ?1, 0 FROM users WHERE id = ?2"
        " ON CONFLICT (user_id) DO UPDATE SET size_bytes = ?1",
        (command.size_bytes, command.user_id),
    )


def _record_use(db: sqlite3.Connection, _index: int, command: RecordStorageUse) -> None:
    for user_id, used_bytes in command.used_bytes.items():
        _set_use(db, user_id, used_bytes)


DOMAIN = Domain(
    tables=TABLES,
    commands={SetStorageQuota: _set_quota, RecordStorageUse: _record_use},
)


class StorageQuotas:
    """Reads the table."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(self) -> dict[str, StorageQuota]:
        """Return the quotas by their users' names."""
        return {row[1]: StorageQuota(*row) for row in await self._reader.rows(_SELECT)}
