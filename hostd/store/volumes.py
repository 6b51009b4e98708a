"""Volumes: the versions of each, every one the id of an image that holds its files.

Who commits names the version that the change was made from; when another was faster, the command is
rejected and the change is made again on the newest. A container that goes on working writes a
*draft* every few seconds, or after each input. Its next commit replaces that draft, unless somebody
else's has come in between.

Clients' changes, containers' drafts and their other commits each have their own places in the
history, so that no number of automatic commits displaces a version that a person has made.

Quotas count the sizes of the files in newest versions: the state knows them, so commits that race
on several hosts cannot pass a quota together, and removing files always makes room.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from msgspec import UNSET, UnsetType

from hostd.errors import ConflictError, QuotaExceededError
from hostd.ids import ImageId
from hostd.store import objects
from hostd.store.change import Change, Domain, Reject
from hostd.store.files import fences
from hostd.store.files.conflicts import CommitRecord, record_commit
from hostd.store.files.retired_versions import RETAINED, drop_surplus_drafts, prune, retire
from hostd.store.files.storage_quotas import OF_VOLUME, StorageQuota, charge_commit
from hostd.store.reading import Reader

VERSIONS_MAX = 100
"""A volume keeps so many versions of each kind. Others stay only for jobs that have read them
(``files/retired_versions.py``). They are bounded in bytes too (``files/history_limit.py``)."""
RECENT_VERSIONS = VERSIONS_MAX // 2
"""So many of the newest versions of a kind always stay."""
SERIES_GAP_US = 600 * 1_000_000
"""Versions of a kind form a series if they follow each other this closely, or have one writer."""
LIVE_WRITER = "live"
"""The writer of the versions that are saved from a live volume's directory."""

TABLES = """
CREATE TABLE volume_versions (
    volume_id   TEXT NOT NULL,         -- objects.id
    version     INTEGER NOT NULL,      -- counts from 1; the greatest is what readers see
    image_id    TEXT NOT NULL,         -- im-…, the files; the image is not in images
    entries     INTEGER NOT NULL,      -- files, directories and links
    size_bytes  INTEGER NOT NULL,      -- sum of the sizes of its files
    writer      TEXT NOT NULL,         -- id of a container, or '' for clients
    is_draft    INTEGER NOT NULL,      -- 1: dropped when its writer commits again
    at_us       INTEGER NOT NULL,
    follows_gap INTEGER NOT NULL DEFAULT 0,  -- 1: the version that its writer changed is retired
    author      TEXT NOT NULL DEFAULT '',    -- the user of the client or container; '': not known
    PRIMARY KEY (volume_id, version)
) STRICT;
CREATE TABLE quotas (
    subject     TEXT PRIMARY KEY,      -- objects.id of a volume, or users.id for all that they own
    size_bytes  INTEGER NOT NULL
) STRICT;
CREATE TRIGGER volume_versions_go AFTER DELETE ON objects WHEN old.kind = 'volume' BEGIN
    DELETE FROM volume_versions WHERE volume_id = old.id;
    DELETE FROM quotas WHERE subject = old.id;
END;
"""


class CommitVolume(Change, frozen=True, kw_only=True):
    """Append a version; its proposer learns the number. Rejected if taken, fenced or too large."""

    volume_id: str
    version: int
    """One more than the one it was made from."""
    image_id: ImageId
    entries: int
    size_bytes: int
    writer: str = ""
    is_draft: bool = False
    record: CommitRecord | UnsetType = UNSET


class CommitRanks(Change, frozen=True, kw_only=True):
    """Append one version with the changes of several ranks of a gang, or reject them all."""

    commit: CommitVolume
    """Its writer and its record are those of the first rank."""
    others: tuple[CommitRecord, ...]


class SetQuota(Change, frozen=True, kw_only=True):
    """Limit a volume, or the volumes of a user; None: no limit."""

    subject: str
    size_bytes: int | None


class PruneVolume(Change, frozen=True, kw_only=True):
    """Drop the versions before this one; its proposer learns how many."""

    volume_id: str
    version: int


_USED = """
SELECT coalesce(sum((
    SELECT size_bytes FROM volume_versions WHERE volume_id = o.id ORDER BY version DESC LIMIT 1
)), 0) FROM objects o WHERE o.kind = 'volume' AND ? IN (o.id, o.owner)
"""


_QUOTAS = """
SELECT q.subject,
    iif(q.subject = o.id, 'volume ' || coalesce(o.name, o.id), 'the volumes of ' || u.name),
    q.size_bytes
FROM objects o LEFT JOIN users u ON u.id = o.owner JOIN quotas q ON q.subject IN (o.id, u.id)
WHERE o.id = ? ORDER BY q.subject
"""


class Limit(NamedTuple):
    """A quota that applies to a volume, and how much of it is used."""

    what: str
    size_bytes: int
    used_bytes: int

    def refusal(self, growth: int) -> QuotaExceededError | None:
        """Return the error for a change that adds so many bytes, if it does not fit."""
        if growth <= 0 or (total := self.used_bytes + growth) <= self.size_bytes:
            return None
        return QuotaExceededError(
            f"{self.what} would have {total:,} bytes, the quota is {self.size_bytes:,}",
            hint="remove files, or ask an operator for more: hostctl volume quota",
        )


def _used(db: sqlite3.Connection, subject: str) -> int:
    return int(db.execute(_USED, (subject,)).fetchone()[0])


def _check_quotas(db: sqlite3.Connection, command: CommitVolume) -> None:
    for subject, what, limit in db.execute(_QUOTAS, (command.volume_id,)).fetchall():
        growth = command.size_bytes - _used(db, command.volume_id)
        if error := Limit(what, limit, _used(db, subject)).refusal(growth):
            raise Reject(error)


def check_owners_quota(db: sqlite3.Connection, user_id: str, growth: int) -> None:
    """Reject a command that adds so many bytes to the volumes of a user, beyond their quota."""
    sql = "SELECT size_bytes, name FROM quotas JOIN users ON id = subject WHERE id = ?"
    for limit, user in db.execute(sql, (user_id,)).fetchall():
        if error := Limit(f"the volumes of {user}", limit, _used(db, user_id)).refusal(growth):
            raise Reject(error)


def _set_quota(db: sqlite3.Connection, _index: int, command: SetQuota) -> None:
    db.execute("DELETE FROM quotas WHERE subject = ?", (command.subject,))
    if command.size_bytes is not None:
        values = (command.subject, command.size_bytes)
        db.execute("INSERT INTO quotas (subject, size_bytes) VALUES (?, ?)", values)


def _prune(db: sqlite3.Connection, _index: int, command: PruneVolume) -> int:
    return prune(db, command.volume_id, command.version, at_us=command.at_us)


def _newest(db: sqlite3.Connection, volume_id: str) -> tuple[int, str, str, int, int]:
    return db.execute(
        "SELECT version, image_id, writer, is_draft, at_us FROM volume_versions"
        " WHERE volume_id = ? ORDER BY version DESC LIMIT 1",
        (volume_id,),
    ).fetchone() or (0, "", "", 0, 0)


def _commit(db: sqlite3.Connection, _index: int, command: CommitVolume) -> int:
    objects.require(db, command.volume_id, "volume")
    last = _newest(db, command.volume_id)
    mine = (command.version, command.image_id, command.writer, command.is_draft, command.at_us)
    if last == mine:
        return command.version
    if command.version != last[0] + 1:
        text = f"volume {command.volume_id} is at version {last[0]}, not {command.version - 1}"
        raise Reject(ConflictError(text))
    if db.execute(
        "SELECT 1 FROM live_volumes WHERE volume_id = ?", (command.volume_id,)
    ).fetchone():
        raise Reject(ConflictError(f"volume {command.volume_id} has become a live volume"))
    if command.writer:
        fences.require_unfenced(db, command.writer)
    _check_quotas(db, command)
    if command.writer:  # A client's bytes were counted when they were uploaded.
        charge_commit(db, command.volume_id, command.size_bytes - _used(db, command.volume_id))
    if command.record is not UNSET:
        record_commit(
            db, command.volume_id, command.record, version=command.version, at_us=command.at_us
        )
        if command.record.keeps_previous:
            sql = "UPDATE volume_versions SET is_draft = 0 WHERE volume_id = ? AND version = ?"
            db.execute(sql, (command.volume_id, last[0]))
    return append_version(db, command)


def _commit_ranks(db: sqlite3.Connection, index: int, command: CommitRanks) -> int:
    """The ranks of an attempt are fenced together, so the first one speaks for all."""
    commit = command.commit
    if _newest(db, commit.volume_id)[0] == commit.version:  # It is repeated, or overtaken.
        return _commit(db, index, commit)
    version = _commit(db, index, commit)
    for record in command.others:
        record_commit(db, commit.volume_id, record, version=version, at_us=commit.at_us)
        db.execute(
            "UPDATE job_volumes SET is_written = 1 WHERE container_id = ? AND volume_id = ?",
            (record.author.container_id, commit.volume_id),
        )
    return version


def append_version(db: sqlite3.Connection, command: CommitVolume) -> int:
    """Add a version that has been checked, and retire those that it replaces."""
    last = _newest(db, command.volume_id)
    db.execute(
        "INSERT INTO volume_versions"
        " (volume_id, version, image_id, entries, size_bytes, writer, is_draft, at_us, author)"
        " VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
        (
            command.volume_id,
            command.version,
            command.image_id,
            command.entries,
            command.size_bytes,
            command.writer,
            command.is_draft,
            command.at_us,
            "" if command.record is UNSET else command.record.author.owner,
        ),
    )
    if last[3] and last[2] == command.writer:
        _replace_draft(db, command, last[0])
    _limit_count(db, command)
    drop_surplus_drafts(db, command.volume_id, command.version)
    return command.version


def _replace_draft(db: sqlite3.Connection, command: CommitVolume, draft: int) -> None:
    """Retire the writer's draft. That leaves no gap, because the new version has its changes."""
    where = "WHERE volume_id = ? AND version = ?"
    sql = f"SELECT follows_gap FROM volume_versions {where}"  # noqa: S608 - constants
    (follows_gap,) = db.execute(sql, (command.volume_id, draft)).fetchone()
    retire(db, command.volume_id, draft, draft, at_us=command.at_us)
    sql = f"UPDATE volume_versions SET follows_gap = ? {where}"  # noqa: S608 - constants
    db.execute(sql, (follows_gap, command.volume_id, command.version))


def _limit_count(db: sqlite3.Connection, command: CommitVolume) -> None:
    """Retire what exceeds ``VERSIONS_MAX`` among the versions of a new version's kind.

    A series, such as a loop of uploads or the ends of an array's tasks, gives up its own versions
    as they cease to be recent. So however long it is, it leaves half of the earlier ones.
    """
    rows = db.execute(
        "SELECT version, writer, at_us FROM volume_versions"
        " WHERE volume_id = ? AND is_draft = ? AND (writer = '') = ? ORDER BY version DESC",
        (command.volume_id, command.is_draft, not command.writer),
    ).fetchall()
    while len(rows) > VERSIONS_MAX:
        _, next_writer, next_at_us = rows[RECENT_VERSIONS - 1]
        _, writer, at_us = rows[RECENT_VERSIONS]
        # All saves of a live volume have one writer, which is no container.
        has_one_writer = writer == next_writer and writer not in ("", LIVE_WRITER)
        is_in_series = has_one_writer or next_at_us - at_us < SERIES_GAP_US
        version, _, _ = rows.pop(RECENT_VERSIONS if is_in_series else -1)
        retire(db, command.volume_id, version, version, at_us=command.at_us)


def keep_last_drafts(db: sqlite3.Connection, container_ids: Iterable[str]) -> None:
    """Let the newest version of each listed writer that is ending count as its last commit.

    If nothing has changed since a draft, the last commit makes no version of its own.
    """
    db.executemany(
        "UPDATE volume_versions SET is_draft = 0 WHERE is_draft AND rowid IN ("
        " SELECT (SELECT rowid FROM volume_versions v WHERE v.volume_id = w.volume_id"
        " AND writer = ?1 ORDER BY version DESC LIMIT 1)"
        " FROM volume_writers w WHERE container_id = ?1)",
        [(each,) for each in container_ids],
    )


DOMAIN = Domain(
    tables=TABLES,
    commands={
        CommitVolume: _commit,
        CommitRanks: _commit_ranks,
        SetQuota: _set_quota,
        PruneVolume: _prune,
    },
)


@dataclass(frozen=True, slots=True)
class VersionRow:
    """A version of a volume."""

    version: int
    image_id: ImageId
    entries: int
    size_bytes: int
    writer: str
    is_draft: bool
    at_us: int
    author: str


_SELECT = """
SELECT version, image_id, entries, size_bytes, writer, is_draft, at_us, author
FROM volume_versions WHERE volume_id = ?
"""
_SELECT_RETAINED = _SELECT.replace("volume_versions", RETAINED)


class Volumes:
    """What the state knows about volumes."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def latest(self, volume_id: str) -> VersionRow | None:
        """The newest version; None: nothing was written yet."""
        rows = await self._reader.rows(_SELECT + "ORDER BY version DESC LIMIT 1", (volume_id,))
        return VersionRow(*rows[0]) if rows else None

    async def version(self, volume_id: str, number: int) -> VersionRow | None:
        """A version by its number."""
        sql = f"{_SELECT} AND version = ? UNION ALL {_SELECT_RETAINED} AND version = ?"
        rows = await self._reader.rows(sql, (volume_id, number) * 2)
        return VersionRow(*rows[0]) if rows else None

    async def versions(self, volume_id: str) -> list[VersionRow]:
        """All versions that are kept, newest first."""
        sql = f"{_SELECT} UNION ALL {_SELECT_RETAINED} ORDER BY version DESC"
        rows = await self._reader.rows(sql, (volume_id,) * 2)
        return [VersionRow(*row) for row in rows]

    async def limits(self, volume_id: str) -> list[Limit | StorageQuota]:
        """Return the quotas of a volume and of its owner."""
        limits = [
            Limit(what, size_bytes, (await self._reader.rows(_USED, (subject,)))[0][0])
            for subject, what, size_bytes in await self._reader.rows(_QUOTAS, (volume_id,))
        ]
        return [*limits, *map(StorageQuota._make, await self._reader.rows(OF_VOLUME, (volume_id,)))]

    async def quotas(self) -> dict[str, int]:
        """In bytes, by the id of a volume or a user."""
        rows = await self._reader.rows("SELECT subject, size_bytes FROM quotas", ())
        return {row[0]: row[1] for row in rows}
