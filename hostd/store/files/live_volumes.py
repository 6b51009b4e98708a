"""Live volumes: the host of each, and the containers that have claimed it.

A container claims a volume before it mounts it. The claim of a writer stays until a save has begun
after its end. So a volume without writers' claims equals its newest version, and only such a volume
may move or change its kind. The row of a deleted volume stays while that can be brought back.
"""

from __future__ import annotations

import sqlite3
from typing import Final, NamedTuple

import msgspec

from hostd.errors import ConflictError
from hostd.ids import HostId, ImageId
from hostd.store import objects, volumes
from hostd.store.change import Change, Domain, Reject
from hostd.store.files import fences
from hostd.store.reading import Reader

TEMPLATE_PREFIX: Final = "tp-"
"""A template only waits for containers, so its claim keeps nobody from changing the volume."""

TABLES = """
CREATE TABLE live_volumes (
    volume_id    TEXT PRIMARY KEY,
    host_id      TEXT NOT NULL,
    epoch        INTEGER NOT NULL,   -- log index at which it came there; names the directory
    is_one_host  INTEGER NOT NULL,   -- its owner's choice
    is_shared    INTEGER NOT NULL,   -- 1: all mount it through NFS; 0: all bind the directory
    job_id       TEXT NOT NULL,      -- of a job's shared directory, else ''
    saved_at_us  INTEGER NOT NULL,   -- the newest version has all changes up to this time
    status       TEXT NOT NULL DEFAULT '{}'  -- JSON of LiveStatus
) STRICT;
CREATE INDEX live_volumes_by_job ON live_volumes (job_id);

CREATE TABLE live_claims (
    volume_id     TEXT NOT NULL,
    container_id  TEXT NOT NULL,
    host_id       TEXT NOT NULL,
    title         TEXT NOT NULL,     -- names the work for people
    writes        INTEGER NOT NULL,
    has_ended     INTEGER NOT NULL,
    PRIMARY KEY (volume_id, container_id)
) STRICT;

CREATE TABLE live_writers (          -- the containers that may have written a version's changes
    volume_id     TEXT NOT NULL,
    version       INTEGER NOT NULL,
    container_id  TEXT NOT NULL,
    PRIMARY KEY (volume_id, version, container_id)
) STRICT, WITHOUT ROWID;
CREATE TRIGGER live_writers_go AFTER DELETE ON volume_versions BEGIN
    DELETE FROM live_writers WHERE (volume_id, version) = (old.volume_id, old.version);
END;

CREATE TRIGGER shared_directory_stays AFTER INSERT ON jobs BEGIN
    UPDATE objects SET expires_at_us = 1 << 62
    WHERE id IN (SELECT volume_id FROM live_volumes WHERE job_id = new.id);
END;
CREATE TRIGGER shared_directory_goes AFTER DELETE ON jobs BEGIN
    DELETE FROM objects WHERE id IN (SELECT volume_id FROM live_volumes WHERE job_id = old.id);
END;
"""


class LiveStatus(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the users of a live volume are told."""

    problem: str = ""
    """Why the last save has failed, or which files it could not read at rest."""
    excess: str = ""
    """Which quota the volume is over."""
    wal_file: str = ""
    """The path of an SQLite database in WAL mode."""
    stops: int = 0
    """Each time that this grows, the containers that are writing are ended for ``stop_reason``."""
    stop_reason: str = ""
    loss: str = ""
    """What the last forced move has left behind."""


class Place(msgspec.Struct, frozen=True):
    """Where a live volume is, and how work reaches it."""

    host_id: HostId
    is_one_host: bool
    is_shared: bool


class CreateLiveVolume(objects.CreateObject, frozen=True, kw_only=True):
    """Create a live volume. One that has the name already keeps its kind."""

    place: Place
    job_id: str = ""
    first: volumes.CommitVolume | None = None


class PlaceVolume(Change, frozen=True, kw_only=True):
    """Make a volume live at a place, or versioned. It is rejected while the volume has claims."""

    volume_id: str
    epoch: int
    """The epoch that the proposer has seen; 0 for a versioned volume."""
    place: Place | None
    is_forced: bool = False
    loss: str = ""
    container_id: str = ""
    """The rank that moves its gang's directory. It is rejected if that rank was given up."""


class ClaimLiveVolume(Change, frozen=True, kw_only=True):
    """Note that a container is about to mount a volume. It is rejected if that has moved."""

    volume_id: str
    epoch: int
    is_shared: bool
    container_id: str
    host_id: HostId
    title: str
    writes: bool


class EndLiveClaims(Change, frozen=True, kw_only=True):
    """Note that these pairs of a volume and a container are not mounted any more."""

    claims: tuple[tuple[str, str], ...]


class SaveLiveVolume(Change, frozen=True, kw_only=True):
    """Record a save that began at this time. The proposer learns the number of the version."""

    volume_id: str
    epoch: int
    image_id: ImageId
    entries: int
    size_bytes: int
    is_draft: bool
    settled: tuple[str, ...]
    """The containers that had ended before the save began."""
    has_checkpoint: bool = False
    """A gang has written a new checkpoint, which makes its preemption cheaper."""


class ReportLiveVolume(Change, frozen=True, kw_only=True):
    """Replace what the users of a volume are told."""

    volume_id: str
    epoch: int
    status: LiveStatus


def _json(status: LiveStatus) -> str:
    return msgspec.json.encode(status).decode()


def _require_epoch(db: sqlite3.Connection, volume_id: str, epoch: int) -> None:
    sql = "SELECT coalesce(max(epoch), 0) FROM live_volumes WHERE volume_id = ?"
    if db.execute(sql, (volume_id,)).fetchone()[0] != epoch:
        raise Reject(ConflictError(f"volume {volume_id} has just moved or changed its kind"))


def _create(db: sqlite3.Connection, index: int, command: CreateLiveVolume) -> str:
    is_new = not db.execute("SELECT 1 FROM objects WHERE id = ?", (command.id,)).fetchone()
    volume_id, place = objects.create_object(db, index, command), command.place
    if is_new and volume_id == command.id:
        modes = place.is_one_host, place.is_shared
        db.execute(
            "INSERT INTO live_volumes VALUES (?, ?, ?, ?, ?, ?, ?, '{}')",
            (volume_id, place.host_id, index, *modes, command.job_id, command.at_us),
        )
        if command.first is not None:
            volumes.append_version(db, command.first)
    return volume_id


def copy_place(db: sqlite3.Connection, index: int, of_id: str, copy_id: str, job_id: str) -> None:
    """Make a replay's copy of a live volume live too, since its ranks or tasks may share files."""
    db.execute(
        "INSERT INTO live_volumes SELECT ?, host_id, ?, is_one_host, is_shared,"
        " iif(job_id = '', '', ?), saved_at_us, '{}' FROM live_volumes WHERE volume_id = ?",
        (copy_id, index, job_id, of_id),
    )


def _place(db: sqlite3.Connection, index: int, command: PlaceVolume) -> None:
    key, place = command.volume_id, command.place
    _require_epoch(db, key, command.epoch)
    if command.container_id:
        fences.require_unfenced(db, command.container_id)
    sql = "SELECT title FROM live_claims WHERE volume_id = ? AND container_id NOT LIKE ? ORDER BY 1"
    user = db.execute(sql, (key, f"{TEMPLATE_PREFIX}%")).fetchone()
    if user and not command.is_forced:
        raise Reject(ConflictError(f"{user[0]} has just used the volume", hint="try again"))
    db.execute("DELETE FROM live_claims WHERE volume_id = ?", (key,))
    if place is None:
        db.execute("DELETE FROM live_volumes WHERE volume_id = ?", (key,))
        return
    status = _json(LiveStatus(loss=command.loss))
    db.execute(
        "INSERT INTO live_volumes VALUES (?1, ?2, ?3, ?4, ?5, '', ?6, ?7) ON CONFLICT (volume_id)"
        " DO UPDATE SET host_id = ?2, epoch = iif(host_id = ?2, epoch, ?3), is_one_host = ?4,"
        " is_shared = ?5, status = iif(host_id = ?2, status, ?7)",
        (key, place.host_id, index, place.is_one_host, place.is_shared, command.at_us, status),
    )


def _claim(db: sqlite3.Connection, _index: int, claim: ClaimLiveVolume) -> None:
    objects.require(db, claim.volume_id, "volume")
    sql = "SELECT 1 FROM live_volumes WHERE (volume_id, epoch, is_shared) = (?, ?, ?)"
    if not db.execute(sql, (claim.volume_id, claim.epoch, claim.is_shared)).fetchone():
        raise Reject(ConflictError(f"volume {claim.volume_id} has just moved or changed its kind"))
    db.execute(
        "UPDATE live_volumes SET saved_at_us = ?2 WHERE volume_id = ?1"
        " AND NOT EXISTS (SELECT 1 FROM live_claims WHERE volume_id = ?1 AND writes)",
        (claim.volume_id, claim.at_us),
    )
    db.execute(
        "INSERT OR REPLACE INTO live_claims VALUES (?, ?, ?, ?, ?, 0)",
        (claim.volume_id, claim.container_id, claim.host_id, claim.title, claim.writes),
    )


def _end_claims(db: sqlite3.Connection, _index: int, command: EndLiveClaims) -> None:
    sql = "UPDATE live_claims SET has_ended = 1 WHERE (volume_id, container_id) = (?, ?)"
    db.executemany(sql, command.claims)
    db.execute("DELETE FROM live_claims WHERE has_ended AND NOT writes")


def _save(db: sqlite3.Connection, _index: int, save: SaveLiveVolume) -> int:
    """No quota refuses a save: the files are on the disk anyway, and would only lack a copy."""
    key = save.volume_id
    objects.require(db, key, "volume")
    _require_epoch(db, key, save.epoch)
    sql = "SELECT coalesce(max(version), 0), image_id FROM volume_versions WHERE volume_id = ?"
    version, image = db.execute(sql, (key,)).fetchone()
    if image != save.image_id:
        version += 1
        _append(db, save, version)
    elif not save.is_draft:
        sql = "UPDATE volume_versions SET is_draft = 0 WHERE (volume_id, version) = (?, ?)"
        db.execute(sql, (key, version))
    db.executemany(
        "DELETE FROM live_claims WHERE (volume_id, container_id) = (?, ?) AND has_ended",
        ((key, each) for each in save.settled),
    )
    db.execute("UPDATE live_volumes SET saved_at_us = ? WHERE volume_id = ?", (save.at_us, key))
    if save.has_checkpoint:
        db.execute(
            "INSERT INTO attempt_files (container_id, checkpoint_at_us) SELECT container_id, ?2"
            " FROM live_claims JOIN job_attempts USING (container_id)"
            " WHERE volume_id = ?1 AND ended_at_us = 0"
            " ON CONFLICT DO UPDATE SET checkpoint_at_us = ?2",
            (key, save.at_us),
        )
    return int(version)


def _append(db: sqlite3.Connection, save: SaveLiveVolume, version: int) -> None:
    commit = volumes.CommitVolume(
        at_us=save.at_us,
        volume_id=save.volume_id,
        version=version,
        image_id=save.image_id,
        entries=save.entries,
        size_bytes=save.size_bytes,
        writer=volumes.LIVE_WRITER,
        is_draft=save.is_draft and version > 1,  # Origins need a version to compare with.
    )
    volumes.append_version(db, commit)
    db.execute(
        "INSERT INTO live_writers SELECT ?1, ?2, container_id FROM live_claims"
        " WHERE volume_id = ?1 AND writes",
        (save.volume_id, version),
    )
    db.execute(
        "UPDATE job_volumes SET is_written = 1 WHERE volume_id = ?1 AND container_id IN"
        " (SELECT container_id FROM live_claims WHERE volume_id = ?1 AND writes)",
        (save.volume_id,),
    )


def _report(db: sqlite3.Connection, _index: int, command: ReportLiveVolume) -> None:
    sql = "UPDATE live_volumes SET status = ? WHERE (volume_id, epoch) = (?, ?)"
    db.execute(sql, (_json(command.status), command.volume_id, command.epoch))


DOMAIN = Domain(
    tables=TABLES,
    commands={
        CreateLiveVolume: _create,
        PlaceVolume: _place,
        ClaimLiveVolume: _claim,
        EndLiveClaims: _end_claims,
        SaveLiveVolume: _save,
        ReportLiveVolume: _report,
    },
)


class Claim(NamedTuple):
    """A container that has mounted a live volume, or whose last writes are not saved yet."""

    container_id: str
    host_id: HostId
    title: str
    writes: bool
    has_ended: bool


class LiveRow(msgspec.Struct, frozen=True, array_like=True):
    """A live volume with its claims."""

    id: str
    host_id: HostId
    epoch: int
    is_one_host: bool
    is_shared: bool
    job_id: str
    saved_at_us: int
    status: LiveStatus
    name: str
    """The name is empty for a deleted volume."""
    is_restorable: bool
    host_name: str
    """The name is empty if the host is not part of the cluster any more."""
    has_job_ended: bool
    claims: list[Claim]
    follows_gang: bool = False
    """It is the directory of an open gang, and each attempt brings it to the host of its rank 0."""

    @property
    def title(self) -> str:
        """How sentences name it."""
        if self.job_id:
            return f"the shared directory of job {self.job_id}"
        return f"live volume {self.name or self.id}"

    @property
    def directory_name(self) -> str:
        """A volume that comes back to a host never meets the files that it once left there."""
        return f"{self.id}.{self.epoch}"

    @property
    def is_saved(self) -> bool:
        """Whether the newest version is sure to equal the directory."""
        return not any(each.writes for each in self.claims)

    @property
    def is_dormant(self) -> bool:
        """Whether it needs no directory, because it is deleted or belongs to an ended job."""
        return not self.claims and (not self.name or self.has_job_ended)

    @property
    def warnings(self) -> list[str]:
        """What its users must know."""
        found = [self.status.problem, self.status.excess]
        if self.is_shared and self.status.wal_file:
            name = self.status.wal_file
            way = "" if self.job_id else f", or hostctl volume convert {self.name} --one-host"
            found.append(
                f"{name} is an SQLite database in WAL mode, which two jobs that open it through NFS"
                f" can corrupt; use PRAGMA journal_mode=DELETE{way}"
            )
        return list(filter(None, found))

    @property
    def users(self) -> list[str]:
        """The titles of the work that has it mounted."""
        claims = (each for each in self.claims if not each.container_id.startswith(TEMPLATE_PREFIX))
        return sorted({each.title for each in claims if not each.has_ended})


_SELECT = """
SELECT json_array(
    l.volume_id, l.host_id, epoch, is_one_host, is_shared, job_id, saved_at_us, json(status),
    coalesce((SELECT name FROM objects WHERE id = l.volume_id), ''),
    l.volume_id IN (SELECT id FROM deleted_volumes),
    coalesce((SELECT name FROM hosts WHERE id = l.host_id AND state != 'removed'), ''),
    EXISTS (SELECT 1 FROM jobs WHERE id = l.job_id AND ended_at_us > 0),
    json((SELECT json_group_array(json_array(container_id, c.host_id, title, writes, has_ended))
          FROM live_claims c WHERE c.volume_id = l.volume_id)),
    EXISTS (SELECT 1 FROM jobs WHERE id = l.job_id AND ended_at_us = 0
            AND json_extract(terms, '$.nodes') > 0 AND json_extract(terms, '$.array') IS NULL)
) FROM live_volumes l
"""
_decoder = msgspec.json.Decoder(LiveRow, strict=False)


class LiveVolumes:
    """What the state knows about live volumes."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def get(self, volume_id: str) -> LiveRow | None:
        """Return a live volume, or None for a versioned one."""
        return next(iter(await self._rows("WHERE l.volume_id = ?", volume_id)), None)

    async def of_job(self, job_id: str) -> LiveRow | None:
        """Return a job's shared directory, if it has one."""
        return next(iter(await self._rows("WHERE job_id = ?", job_id)), None)

    async def all(self) -> list[LiveRow]:
        """Return all live volumes."""
        return await self._rows("")

    async def claimed(self) -> list[LiveRow]:
        """Return the volumes that have claims."""
        return await self._rows("WHERE l.volume_id IN (SELECT volume_id FROM live_claims)")

    async def _rows(self, where: str, *values: str) -> list[LiveRow]:
        return [_decoder.decode(row[0]) for row in await self._reader.rows(_SELECT + where, values)]
