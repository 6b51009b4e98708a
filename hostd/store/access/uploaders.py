"""Who has sent the bytes of each upload, and so may name it by its checksum.

The files of one request share their ``uploads.at_us``, which is made unique. So one row for each
request names the uploader of them all. A file needs a row of its own only when a second person
sends it. An upload may have no uploader.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection
from typing import NamedTuple

import msgspec

from hostd.ids import Digest, ImageId
from hostd.store import images
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE upload_requests (
    at_us     INTEGER PRIMARY KEY,   -- uploads.at_us of the files that it has brought
    uploader  TEXT NOT NULL          -- UserNames.cache_key of who sent it
) STRICT;
CREATE TABLE earlier_uploaders (
    digits    TEXT NOT NULL,         -- the first 32 of uploads.sha256; all would keep the blob
    uploader  TEXT NOT NULL,
    PRIMARY KEY (digits, uploader)
) STRICT, WITHOUT ROWID;
CREATE TRIGGER uploaders_go_with_upload AFTER DELETE ON uploads BEGIN
    DELETE FROM earlier_uploaders WHERE digits = substr(old.sha256, 8, 32);
    DELETE FROM upload_requests WHERE at_us = old.at_us
    AND NOT EXISTS (SELECT 1 FROM uploads WHERE at_us = old.at_us);
END;
CREATE TRIGGER request_goes_with_last_upload AFTER UPDATE OF at_us ON uploads BEGIN
    DELETE FROM upload_requests WHERE at_us = old.at_us
    AND NOT EXISTS (SELECT 1 FROM uploads WHERE at_us = old.at_us);
END;
"""
_IS_OWN = """(
    EXISTS (SELECT 1 FROM upload_requests r WHERE r.at_us = u.at_us AND uploader = ?2) OR EXISTS
    (SELECT 1 FROM earlier_uploaders WHERE digits = substr(u.sha256, 8, 32) AND uploader = ?2)
)"""
_NAMES = "(SELECT value FROM json_each(?1))"
_VOLUMES = """
SELECT o.id, image_id, entries FROM objects o JOIN volume_versions v ON v.volume_id = o.id
WHERE version = (SELECT max(version) FROM volume_versions WHERE volume_id = o.id)
    AND image_id IS NOT NULL
"""
_LAYERS_OF_WORK = """
WITH recent AS (SELECT id, layers FROM jobs WHERE owner = ?1 ORDER BY number DESC LIMIT ?2)
SELECT json_extract(CAST(layers AS TEXT), '$[0]') FROM recent
UNION ALL SELECT * FROM (
    SELECT files FROM recent JOIN job_tasks ON job_id = recent.id WHERE files LIKE 'im-%' LIMIT ?2
)
"""
RECENT_JOBS = 200


class RecordUploadsOf(Change, frozen=True, kw_only=True):
    """``RecordUploads``, with the person who has sent the bytes."""

    uploader: str
    uploads: tuple[images.Upload, ...]


def _record(db: sqlite3.Connection, index: int, command: RecordUploadsOf) -> None:
    db.execute(
        "INSERT OR IGNORE INTO earlier_uploaders SELECT substr(sha256, 8, 32), uploader"  # noqa: S608
        " FROM uploads CROSS JOIN upload_requests USING (at_us)"
        f" WHERE sha256 IN {_NAMES} AND uploader != ?2",
        (_json([each.sha256 for each in command.uploads]), command.uploader),
    )
    at_us, claim = command.at_us, "INSERT OR IGNORE INTO upload_requests VALUES (?, ?)"
    while not db.execute(claim, (at_us, command.uploader)).rowcount:
        at_us += 1
    plain = images.RecordUploads(at_us=at_us, uploads=command.uploads)
    images.DOMAIN.commands[images.RecordUploads](db, index, plain)


def _json(names: Collection[str]) -> str:
    return msgspec.json.encode(names).decode()


DOMAIN = Domain(tables=TABLES, commands={RecordUploadsOf: _record})


class OthersUpload(NamedTuple):
    """An upload whose bytes the asking person has not sent, as far as the state knows."""

    digest: Digest
    size_bytes: int
    has_uploader: int


class Uploaders:
    """Answers who has sent content, and where else a person may have it."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def sent_by(self, uploader: str, sha256s: Collection[str]) -> dict[str, Digest | None]:
        """Return the blobs of a person's uploads, and None for those of other people."""
        rows = await self._reader.rows(
            f"SELECT json_group_object(sha256, CASE WHEN {_IS_OWN} THEN digest END)"  # noqa: S608
            f" FROM uploads u WHERE sha256 IN {_NAMES}",
            (_json(sha256s), uploader),
        )
        return msgspec.json.decode(rows[0][0], type=dict[str, Digest | None])

    async def not_sent_by(
        self, uploader: str, sha256s: Collection[str]
    ) -> dict[str, OthersUpload | None]:
        """Return the names that a person has not uploaded; with None if nobody has."""
        # One row for all: the reading thread would wait for the GIL after each.
        rows = await self._reader.rows(
            "SELECT json_group_object(value, json(CASE WHEN digest IS NOT NULL THEN json_array("  # noqa: S608
            "  digest, size_bytes, at_us IN (SELECT at_us FROM upload_requests)) END))"
            " FROM json_each(?1) LEFT JOIN uploads u ON sha256 = value"
            f" WHERE digest IS NULL OR NOT {_IS_OWN}",
            (_json(sha256s), uploader),
        )
        return msgspec.json.decode(rows[0][0], type=dict[str, OthersUpload | None])

    async def blobs_sent_by(self, uploader: str, blobs: Collection[str]) -> set[str]:
        """Return the blobs that a person has uploaded.

        This reads the whole table. Clients name their uploads by SHA-256, so it is rarely needed.
        """
        sql = f"SELECT digest FROM uploads u WHERE digest IN {_NAMES} AND {_IS_OWN}"  # noqa: S608
        return {row[0] for row in await self._reader.rows(sql, (_json(blobs), uploader))}

    async def holders_of(self, blobs: Collection[str]) -> list[tuple[str, str]]:
        """Return the blobs that are values, each with the id of its dict or queue, or none."""
        rows = await self._reader.rows(
            "SELECT blob, id FROM dict_entries CROSS JOIN objects ON content_id = dict_id"  # noqa: S608
            f" WHERE blob IN {_NAMES}"
            " UNION SELECT blob, id FROM queue_items CROSS JOIN objects ON content_id = queue_id"
            f" WHERE blob IN {_NAMES}"
            f" UNION SELECT b.value, '' FROM replies, json_each(blobs) b WHERE b.value IN {_NAMES}",
            (_json(blobs),),
        )
        return [(row[0], row[1]) for row in rows]

    async def newest_versions(self) -> dict[str, tuple[ImageId, int]]:
        """Return the newest image of each volume, with the number of its entries."""
        return {row[0]: (row[1], row[2]) for row in await self._reader.rows(_VOLUMES)}

    async def job_layers(self, owner: str) -> list[ImageId]:
        """Return the layers with the code and the files of a person's recent jobs."""
        rows = await self._reader.rows(_LAYERS_OF_WORK, (owner, RECENT_JOBS))
        return [row[0] for row in rows if row[0]]
