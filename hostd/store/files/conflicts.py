"""The conflicts of volumes, and who has lately written which files.

A commit knows that it meets a file that it has not seen, but not whose that is. So each commit
names the paths that it writes, and a conflict's other party is looked up among those. A large
commit names whole directories, with the range of their files' times.

The lost files of one commit lie in an image of their own, which its rows keep from being collected.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

import msgspec

from hostd.ids import ImageId
from hostd.model.conflicts import (
    COLLISIONS,
    PATHS_NAMED,
    RECOVERY,
    ConflictKind,
    VolumeAuthor,
    VolumeConflict,
)
from hostd.store import objects
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

AUTHORS_MAX, PRUNED_EVERY = 20_000, 100
"""A volume keeps so many rows of ``volume_authors``. That is enforced once in so many versions."""

TABLES = """
CREATE TABLE volume_authors (
    volume_id  TEXT NOT NULL,
    path       TEXT NOT NULL,      -- of a file or a directory; '' is the volume's root
    author     TEXT NOT NULL,      -- JSON of VolumeAuthor
    first_ns   INTEGER NOT NULL,   -- the range of modification times of the author's files there
    last_ns    INTEGER NOT NULL,
    version    INTEGER NOT NULL,   -- of the author's latest commit to that path
    PRIMARY KEY (volume_id, path, author)
) STRICT, WITHOUT ROWID;
CREATE TRIGGER authors_go_with_volume AFTER DELETE ON objects WHEN old.kind = 'volume' BEGIN
    DELETE FROM volume_authors WHERE volume_id = old.id;
END;

CREATE TABLE volume_conflicts (
    id           INTEGER PRIMARY KEY AUTOINCREMENT,
    volume_id    TEXT NOT NULL,      -- objects.id or deleted_volumes.id
    kind         TEXT NOT NULL,      -- ConflictKind
    path         TEXT NOT NULL,      -- '': the files of the image that have no row of their own
    files        INTEGER NOT NULL,
    size_bytes   INTEGER NOT NULL,
    mtime_ns     INTEGER NOT NULL,
    loser        TEXT NOT NULL,      -- JSON of the VolumeAuthor of the lost file
    winner       TEXT NOT NULL,      -- the same of what the volume has in its place
    loser_work   TEXT NOT NULL,      -- their work_id
    winner_work  TEXT NOT NULL,
    image_id     TEXT NOT NULL,      -- has the lost file at its path
    at_us        INTEGER NOT NULL
) STRICT;
CREATE INDEX volume_conflicts_by_path ON volume_conflicts (volume_id, path, mtime_ns);
CREATE INDEX volume_conflicts_by_loser ON volume_conflicts (loser_work);
CREATE INDEX volume_conflicts_by_winner ON volume_conflicts (winner_work);
CREATE TRIGGER conflicts_go_with_volume AFTER DELETE ON objects
WHEN old.id NOT IN (SELECT id FROM deleted_volumes) BEGIN
    DELETE FROM volume_conflicts WHERE volume_id = old.id;
END;
CREATE TRIGGER conflicts_go_with_deleted_volume AFTER DELETE ON deleted_volumes
WHEN old.id NOT IN (SELECT id FROM objects) BEGIN
    DELETE FROM volume_conflicts WHERE volume_id = old.id;
END;
"""


class WrittenPath(msgspec.Struct, frozen=True, array_like=True):
    """A file or directory that a commit writes, with the range of its files' times."""

    path: str
    first_ns: int
    last_ns: int
    unchanged_since_ns: int | None = None
    """The file's earlier time, if its content is the same. Its author then stays who it was."""


class LostFile(msgspec.Struct, frozen=True, array_like=True):
    """A file that is kept outside its volume; with an empty path, all further ones of a commit."""

    kind: ConflictKind
    path: str
    files: int
    size_bytes: int
    mtime_ns: int
    other_mtime_ns: int
    """The time of the other writer's file."""


class CommitRecord(msgspec.Struct, frozen=True, kw_only=True):
    """Who makes a commit, what it writes, and what is lost by it."""

    author: VolumeAuthor
    written: tuple[WrittenPath, ...] = ()
    lost: tuple[LostFile, ...] = ()
    lost_image: ImageId | None = None
    drops_undecided: bool = False
    """The author's earlier undecided collisions have passed, or ``lost`` has them anew."""
    is_last: bool = False
    """The author's container has ended, so a collision fails its attempt."""
    keeps_previous: bool = False
    """The commit may have torn files, so the version before it stays even if it is a draft."""


class RecordConflicts(Change, frozen=True, kw_only=True):
    """Keep the lost files of a commit that has made no version."""

    volume_id: str
    record: CommitRecord


class DropConflicts(Change, frozen=True, kw_only=True):
    """Drop these conflicts."""

    ids: tuple[int, ...] = ()


def record_commit(
    db: sqlite3.Connection, volume_id: str, record: CommitRecord, *, version: int, at_us: int
) -> None:
    """Store the conflicts of a commit, and then the paths that it writes."""
    (work_id,) = db.execute(
        "SELECT coalesce((SELECT id FROM workspaces WHERE container_id = ?1 AND ?1 != ''),"
        " (SELECT job_id FROM job_attempts WHERE container_id = ?1), ?1)",
        (record.author.container_id,),
    ).fetchone()
    author = msgspec.structs.replace(record.author, work_id=work_id)
    if record.drops_undecided:
        db.execute(
            "DELETE FROM volume_conflicts"
            " WHERE loser_work = ? AND volume_id = ? AND kind = 'undecided'"
            " AND json_extract(loser, '$.container_id') = ?",
            (work_id, volume_id, author.container_id),
        )
    if record.is_last and any(each.kind in COLLISIONS for each in record.lost):
        db.execute(
            # A workspace, whose ``work_id`` is not that of its attempt, is only told.
            "UPDATE job_attempts SET has_collided = 1"
            " WHERE container_id = ? AND job_id = ? AND ended_at_us = 0",
            (author.container_id, work_id),
        )
    for lost in record.lost:
        other = VolumeAuthor()
        if lost.kind != "over_quota":
            other = _author_of(db, volume_id, lost.path, lost.other_mtime_ns)
        loser, winner = (other, author) if lost.kind in ("replaced", "deleted") else (author, other)
        db.execute(
            "INSERT INTO volume_conflicts (volume_id, path, size_bytes, mtime_ns, loser, winner,"
            " image_id, kind, files, loser_work, winner_work, at_us)"
            " SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12 WHERE NOT EXISTS ("
            " SELECT 1 FROM volume_conflicts"
            " WHERE (volume_id, path, mtime_ns, loser, image_id, kind) = (?1, ?2, ?4, ?5, ?7, ?8))",
            (
                *(
                    volume_id,
                    lost.path,
                    lost.size_bytes,
                    lost.mtime_ns,
                    _json(loser),
                    _json(winner),
                ),
                *(record.lost_image, lost.kind, lost.files, loser.work_id, winner.work_id, at_us),
            ),
        )

    def author_of(written: WrittenPath) -> VolumeAuthor:
        if written.unchanged_since_ns is None:
            return author
        earlier = _author_of(db, volume_id, written.path, written.unchanged_since_ns)
        return author if earlier == VolumeAuthor() else earlier

    db.executemany(
        "INSERT INTO volume_authors VALUES (?1, ?2, ?3, ?4, ?5, ?6)"
        " ON CONFLICT (volume_id, path, author) DO UPDATE"
        " SET first_ns = min(first_ns, ?4), last_ns = max(last_ns, ?5), version = ?6",
        [
            (volume_id, e.path, _json(author_of(e)), e.first_ns, e.last_ns, version)
            for e in record.written
        ],
    )
    if version % PRUNED_EVERY == 0:
        db.execute(
            "DELETE FROM volume_authors WHERE volume_id = ?1 AND version <= (SELECT version"
            " FROM volume_authors WHERE volume_id = ?1 ORDER BY version DESC LIMIT 1 OFFSET ?2)",
            (volume_id, AUTHORS_MAX),
        )


def _author_of(db: sqlite3.Connection, volume_id: str, path: str, mtime_ns: int) -> VolumeAuthor:
    names = path.split("/")
    paths = ["/".join(names[:length]) for length in range(len(names) + 1)]
    found = db.execute(
        "SELECT author FROM volume_authors WHERE volume_id = ? AND ? BETWEEN first_ns AND last_ns"
        " AND path IN (SELECT value FROM json_each(?)) ORDER BY length(path) DESC, version DESC",
        (volume_id, mtime_ns, _json(paths)),
    ).fetchone()
    return VolumeAuthor() if found is None else _decode_author(found[0])


def _record(db: sqlite3.Connection, _index: int, command: RecordConflicts) -> None:
    objects.require(db, command.volume_id, "volume")
    record_commit(db, command.volume_id, command.record, version=0, at_us=command.at_us)


def _drop(db: sqlite3.Connection, _index: int, command: DropConflicts) -> None:
    sql = "DELETE FROM volume_conflicts WHERE id IN (SELECT value FROM json_each(?))"
    db.execute(sql, (_json(command.ids),))


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()


_decode_author = msgspec.json.Decoder(VolumeAuthor).decode
DOMAIN = Domain(tables=TABLES, commands={RecordConflicts: _record, DropConflicts: _drop})

_COLUMNS = "c.id, volume_id, o.name, c.kind, path, files, size_bytes, loser, winner, c.at_us"
_JOINED = "volume_conflicts c CROSS JOIN objects o ON o.id = volume_id"


class ConflictGroup(NamedTuple):
    """The conflicts of one job or workspace in one volume, either over its quota or not."""

    work_id: str
    latest: list[VolumeConflict]
    """The latest conflict of each of the first few paths."""
    files: int
    """The number of different files."""


class Conflicts:
    """Finds conflicts. Those of deleted volumes are left out."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of_volume(self, volume_id: str, *, before: int, limit: int) -> list[VolumeConflict]:
        """Return the conflicts whose ids are less than ``before``, newest first."""
        where = "volume_id = ? AND c.id < ? ORDER BY c.id DESC LIMIT ?"
        return await self._select(where, volume_id, before, limit)

    async def of_recovery(self, volume_id: str, *, since_us: int) -> list[VolumeConflict]:
        """Return the copies that were kept since a time because recovered files had shrunk."""
        where = "volume_id = ? AND winner = ? AND c.at_us >= ? ORDER BY c.id"
        return await self._select(where, volume_id, _json(RECOVERY), since_us)

    async def get(self, volume_id: str, conflict_id: int) -> VolumeConflict | None:
        """Return one conflict of a volume."""
        return next(
            iter(await self._select("volume_id = ? AND c.id = ?", volume_id, conflict_id)), None
        )

    async def after(self, conflict_id: int, *, limit: int) -> list[VolumeConflict]:
        """Return the next conflicts of all volumes that are decided, oldest first."""
        where = "c.id > ? AND c.kind != 'undecided' ORDER BY c.id LIMIT ?"
        return await self._select(where, conflict_id, limit)

    async def of_container(
        self, volume_id: str, container_id: str, paths: Collection[str]
    ) -> list[VolumeConflict]:
        """Return the latest conflict that a container has lost at each of these paths."""
        where = (
            "c.id IN (SELECT max(id) FROM volume_conflicts WHERE volume_id = ?"
            " AND path IN (SELECT value FROM json_each(?))"
            " AND json_extract(loser, '$.container_id') = ? GROUP BY path)"
        )
        return await self._select(where, volume_id, _json(list(paths)), container_id)

    async def image_of(self, volume_id: str, conflict_id: int) -> ImageId | None:
        """Return the image that has the file of a conflict, or None for an unknown one."""
        sql = "SELECT image_id FROM volume_conflicts WHERE volume_id = ? AND id = ?"
        return next(
            (row[0] for row in await self._reader.rows(sql, (volume_id, conflict_id))), None
        )

    async def images(self, volume_id: str) -> list[ImageId]:
        """Return the images with all lost files of a volume."""
        sql = "SELECT DISTINCT image_id FROM volume_conflicts WHERE volume_id = ?"
        return [row[0] for row in await self._reader.rows(sql, (volume_id,))]

    async def of_work(self, work_ids: Collection[str]) -> list[ConflictGroup]:
        """Return the conflicts in which these jobs or workspaces have lost or destroyed a file."""
        rows = await self._reader.rows(
            "WITH parts AS (SELECT w.value AS work, c.* FROM json_each(?1) w"  # noqa: S608
            "   CROSS JOIN volume_conflicts c ON loser_work = w.value"
            "   OR (winner_work = w.value AND kind IN ('replaced', 'deleted'))),"
            " paths AS (SELECT work, max(id) AS latest, files AS count, volume_id AS volume,"
            "   kind = 'over_quota' AS is_refused, path = '' AS is_rest"
            "   FROM parts GROUP BY work, volume_id, is_refused, path),"
            " ranked AS (SELECT work, latest, volume, is_refused, sum(count) OVER one AS total,"
            "   row_number() OVER (one ORDER BY is_rest, latest DESC) AS place"
            "   FROM paths WINDOW one AS (PARTITION BY work, volume, is_refused))"
            f" SELECT work, total, place, {_COLUMNS} FROM ranked CROSS JOIN {_JOINED}"
            " WHERE c.id = latest AND place <= ?2 ORDER BY work, volume, is_refused, place",
            (_json(list(work_ids)), PATHS_NAMED),
        )
        groups: list[ConflictGroup] = []
        for work_id, total, place, *columns in rows:
            if place == 1:
                groups.append(ConflictGroup(work_id, [], total))
            groups[-1].latest.append(_conflict(columns))
        return groups

    async def _select(self, where: str, *values: object) -> list[VolumeConflict]:
        sql = f"SELECT {_COLUMNS} FROM {_JOINED} WHERE {where}"  # noqa: S608
        return [_conflict(row) for row in await self._reader.rows(sql, values)]


def _conflict(row: Sequence[Any]) -> VolumeConflict:
    conflict_id, volume_id, name, kind, path, files, size_bytes, loser, winner, at_us = row
    return VolumeConflict(
        id=conflict_id,
        volume_id=volume_id,
        volume=name or volume_id,
        kind=kind,
        path=path,
        files=files,
        size_bytes=size_bytes,
        written_by=_decode_author(loser),
        lost_to=_decode_author(winner),
        at_us=at_us,
    )
