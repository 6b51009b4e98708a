"""Images, their names, the build cache, and which blobs clients know by their SHA-256."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

import msgspec

from hostd.errors import ConflictError, NotFoundError
from hostd.ids import Digest, ImageId
from hostd.model import ImageConfig
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader

NEVER_US = 2**62
"""When an image expires that is kept until somebody deletes it."""

TABLES = """
CREATE TABLE images (
    id             TEXT PRIMARY KEY,   -- im-…, derived from the manifest's content
    index_digest   TEXT NOT NULL,      -- blake3:…, the EROFS file with the names and attributes
    index_bytes    INTEGER NOT NULL,   -- size of that file
    entries        INTEGER NOT NULL,   -- files, directories and links in the image
    size_bytes     INTEGER NOT NULL,   -- sum of the sizes of its regular files
    blobs          INTEGER NOT NULL,   -- distinct blobs its index names
    python         TEXT,               -- major.minor of the interpreter found in it; NULL: none
    config         TEXT NOT NULL,      -- JSON of model.ImageConfig
    history        TEXT NOT NULL,      -- JSON list of the instructions that made it, oldest first
    expires_at_us  INTEGER NOT NULL,   -- of a snapshot with a time to live; else NEVER_US
    created_at_us  INTEGER NOT NULL    -- when it was first recorded
) STRICT;
CREATE INDEX images_by_time ON images (created_at_us DESC, id);

CREATE TABLE image_names (
    name      TEXT PRIMARY KEY,        -- everybody's, as that of a pulled image; it can move
    image_id  TEXT NOT NULL,           -- images.id
    at_us     INTEGER NOT NULL         -- when the name was given to this image
) STRICT;
CREATE INDEX image_names_by_image ON image_names (image_id);

CREATE TABLE layers (
    key       TEXT PRIMARY KEY,        -- cache key of a build step on its parent (build/recipe.py)
    image_id  TEXT NOT NULL,           -- the image that step made; it need not be in images
    at_us     INTEGER NOT NULL         -- when it was made
) STRICT;
CREATE INDEX layers_by_image ON layers (image_id);

CREATE TABLE uploads (
    sha256      TEXT PRIMARY KEY,      -- sha256:…, the name a client knows
    digest      TEXT NOT NULL,         -- blake3:…, the blob with that content
    size_bytes  INTEGER NOT NULL,      -- its length
    at_us       INTEGER NOT NULL       -- when it was uploaded last
) STRICT;
CREATE INDEX uploads_by_digest ON uploads (digest);
CREATE INDEX uploads_by_time ON uploads (at_us);
"""

# --- commands -------------------------------------------------------------------------------------


class RecordImage(Change, frozen=True, kw_only=True):
    """An image exists: its manifest's facts. Recorded again, only an absent record is written."""

    id: ImageId
    index: Digest
    index_bytes: int
    entries: int
    size_bytes: int
    blobs: int
    config: ImageConfig
    history: tuple[str, ...] = ()
    python: str | None = None
    expires_at_us: int | None = None
    """Of an image that is there the later time counts. None: as it is; never for a new one."""
    owner: str = ""
    """Who has made it. An image that is there without an owner stays everybody's."""


class ExpireImages(Change, frozen=True, kw_only=True):
    """Forget those of these images whose time is over, and that nothing uses or names."""

    images: tuple[ImageId, ...] = ()


class NameImage(Change, frozen=True, kw_only=True):
    """Give an image a name, taking it from the one that had it. Rejected for an absent image."""

    name: str
    image_id: ImageId


class UnnameImage(Change, frozen=True, kw_only=True):
    """Take a name away. Rejected when nothing has it."""

    name: str


class DeleteImage(Change, frozen=True, kw_only=True):
    """Forget an image, its names and the build steps that end in it. Rejected when it is absent."""

    image_id: ImageId


class RecordLayer(Change, frozen=True, kw_only=True):
    """A build step with this cache key made this image."""

    key: str
    image_id: ImageId


class DropLayers(Change, frozen=True, kw_only=True):
    """Forget the build steps that ended in this image: its content is damaged or deleted."""

    image_id: ImageId


class Upload(msgspec.Struct, frozen=True, array_like=True):
    """A blob that a client knows by its SHA-256."""

    sha256: str
    digest: Digest
    size_bytes: int = 0


class RecordUploads(Change, frozen=True, kw_only=True):
    """Blobs that clients sent. A later record of the same SHA-256 replaces the earlier one."""

    uploads: tuple[Upload, ...]


class ForgetUploads(Change, frozen=True, kw_only=True):
    """These blobs are gone (collected or damaged): clients must send them again."""

    digests: tuple[Digest, ...]


# --- what they do ---------------------------------------------------------------------------------


def _has_image(db: sqlite3.Connection, image_id: str) -> bool:
    return db.execute("SELECT 1 FROM images WHERE id = ?", (image_id,)).fetchone() is not None


def _record_image(db: sqlite3.Connection, _index: int, command: RecordImage) -> bool:
    """Whether the image was new."""
    row = (
        command.id,
        command.index,
        command.index_bytes,
        command.entries,
        command.size_bytes,
        command.blobs,
        command.python,
        msgspec.json.encode(command.config).decode(),
        msgspec.json.encode(command.history).decode(),
        command.at_us,
        command.expires_at_us or NEVER_US,
    )
    found = db.execute(
        "INSERT OR IGNORE INTO images (id, index_digest, index_bytes, entries, size_bytes, blobs,"
        " python, config, history, created_at_us, expires_at_us)"
        " VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
        row,
    )
    db.execute(
        "UPDATE images SET expires_at_us = ?1 WHERE id = ?2 AND expires_at_us < ?1",
        (command.expires_at_us, command.id),
    )
    if command.owner:
        db.execute(
            "INSERT OR IGNORE INTO image_owners SELECT ?1, ?2, ?3"
            " WHERE ?4 OR ?1 IN (SELECT image_id FROM image_owners)",
            (command.id, command.owner, command.at_us, found.rowcount),
        )
    return found.rowcount == 1


_EXPIRED = """
SELECT id FROM images WHERE expires_at_us <= ?1
AND id NOT IN (SELECT image_id FROM image_names)
AND id NOT IN (SELECT image_id FROM own_image_names)
AND NOT EXISTS (SELECT 1 FROM jobs WHERE jobs.id IN kept_jobs AND instr(layers, images.id))
AND id NOT IN (SELECT image_id FROM sandboxes WHERE ended_at_us IS NULL)
AND NOT EXISTS (SELECT 1 FROM app_versions WHERE instr(CAST(definition AS TEXT), images.id))
"""


def _expire_images(db: sqlite3.Connection, index: int, command: ExpireImages) -> object:
    for image_id in command.images:
        if db.execute(_EXPIRED + "AND id = ?2", (command.at_us, image_id)).fetchall():
            _delete_image(db, index, DeleteImage(at_us=command.at_us, image_id=image_id))
    return None


def _name_image(db: sqlite3.Connection, _index: int, command: NameImage) -> object:
    if not _has_image(db, command.image_id):
        raise Reject(NotFoundError(f"image {command.image_id} does not exist"))
    db.execute(
        "INSERT INTO image_names (name, image_id, at_us) VALUES (?, ?, ?)"
        " ON CONFLICT (name) DO UPDATE SET image_id = excluded.image_id, at_us = excluded.at_us",
        (command.name, command.image_id, command.at_us),
    )
    return None


def _unname_image(db: sqlite3.Connection, _index: int, command: UnnameImage) -> object:
    found = db.execute("SELECT 1 FROM image_names WHERE name = ?", (command.name,)).fetchone()
    if found is None:
        raise Reject(NotFoundError(f"no image is named {command.name}"))
    db.execute("DELETE FROM image_names WHERE name = ?", (command.name,))
    return None


def _delete_image(db: sqlite3.Connection, _index: int, command: DeleteImage) -> object:
    if not _has_image(db, command.image_id):
        raise Reject(NotFoundError(f"image {command.image_id} does not exist"))
    db.execute("DELETE FROM image_names WHERE image_id = ?", (command.image_id,))
    db.execute("DELETE FROM layers WHERE image_id = ?", (command.image_id,))
    db.execute("DELETE FROM images WHERE id = ?", (command.image_id,))
    return None


def _record_layer(db: sqlite3.Connection, _index: int, command: RecordLayer) -> object:
    db.execute(
        "INSERT INTO layers (key, image_id, at_us) VALUES (?, ?, ?)"
        " ON CONFLICT (key) DO UPDATE SET image_id = excluded.image_id, at_us = excluded.at_us",
        (command.key, command.image_id, command.at_us),
    )
    return None


def _drop_layers(db: sqlite3.Connection, _index: int, command: DropLayers) -> int:
    """How many steps were forgotten."""
    return db.execute("DELETE FROM layers WHERE image_id = ?", (command.image_id,)).rowcount


def _record_uploads(db: sqlite3.Connection, _index: int, command: RecordUploads) -> object:
    # One statement for all rows: executemany would wait for the GIL after each of them.
    rows = [(each.sha256, each.digest, each.size_bytes) for each in command.uploads]
    db.execute(
        "INSERT INTO uploads (sha256, digest, size_bytes, at_us)"
        " SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]'),"
        " json_extract(value, '$[2]'), ? FROM json_each(?) WHERE true"
        " ON CONFLICT (sha256) DO UPDATE SET digest = excluded.digest,"
        " size_bytes = excluded.size_bytes, at_us = excluded.at_us",
        (command.at_us, msgspec.json.encode(rows).decode()),
    )
    return None


def _forget_uploads(db: sqlite3.Connection, _index: int, command: ForgetUploads) -> object:
    digests = msgspec.json.encode(command.digests).decode()
    db.execute("DELETE FROM uploads WHERE digest IN (SELECT value FROM json_each(?))", (digests,))
    return None


DOMAIN = Domain(
    tables=TABLES,
    commands={
        RecordImage: _record_image,
        ExpireImages: _expire_images,
        NameImage: _name_image,
        UnnameImage: _unname_image,
        DeleteImage: _delete_image,
        RecordLayer: _record_layer,
        DropLayers: _drop_layers,
        RecordUploads: _record_uploads,
        ForgetUploads: _forget_uploads,
    },
)

# --- queries --------------------------------------------------------------------------------------

PREFIX_CHARS_MIN = 4
"""Characters after ``im-`` that a shortened id must have."""
LATEST = ":latest"

ImageKey = tuple[int, str]
"""The time of an image's creation and its id, by which lists are ordered."""
_IMAGES = """
SELECT id, index_digest, index_bytes, entries, size_bytes, blobs, python, config, history,
       created_at_us,
       (SELECT json_group_array(name) FROM (
           SELECT name FROM image_names WHERE image_id = images.id
           UNION SELECT name FROM own_image_names WHERE image_id = images.id ORDER BY 1)) AS names
FROM images
"""

_BY_ID_OR_NAME = """
WHERE id = ?1 OR id = (SELECT image_id FROM image_names WHERE name = ?1)
ORDER BY id != ?1 LIMIT 1
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageRow:
    """What the state knows about an image; columns as in ``schema.py``."""

    id: ImageId
    names: tuple[str, ...]
    index: Digest
    index_bytes: int
    entries: int
    size_bytes: int
    blobs: int
    python: str | None
    config: ImageConfig
    history: tuple[str, ...]
    created_at_us: int


def _image_row(row: Any) -> ImageRow:
    return ImageRow(
        id=row[0],
        index=row[1],
        index_bytes=row[2],
        entries=row[3],
        size_bytes=row[4],
        blobs=row[5],
        python=row[6],
        config=msgspec.json.decode(row[7], type=ImageConfig),
        history=msgspec.json.decode(row[8], type=tuple[str, ...]),
        created_at_us=row[9],
        names=msgspec.json.decode(row[10], type=tuple[str, ...]),
    )


class Images:
    """What the state knows about images. Reads see every command whose ``propose`` returned."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def find(self, ref: str) -> ImageRow | None:
        """The image with this id, this name, or the only one whose id begins so.

        ``name`` and ``name:latest`` stand for each other, unless both were given.

        Raises:
            ConflictError: several ids begin so.
        """
        found = await self._reader.rows(_IMAGES + _BY_ID_OR_NAME, (ref,))
        if not found:
            other = ref.removesuffix(LATEST) if ref.endswith(LATEST) else ref + LATEST
            found = await self._reader.rows(_IMAGES + _BY_ID_OR_NAME, (other,))
        if not found and len(ref) >= 3 + PREFIX_CHARS_MIN and ref.startswith("im-"):
            # The character after "z" bounds the range: ids are lower-case base32.
            found = await self._reader.rows(
                _IMAGES + "WHERE id >= ? AND id < ? LIMIT 2", (ref, ref + "{")
            )
        if len(found) > 1:
            raise ConflictError(f"{ref} begins several image ids: {found[0][0]}, {found[1][0]}, …")
        return _image_row(found[0]) if found else None

    async def all(self) -> list[ImageRow]:
        """All images, newest first."""
        return [
            _image_row(row)
            for row in await self._reader.rows(_IMAGES + "ORDER BY created_at_us DESC, id")
        ]

    async def expired(self, now_us: int, *, limit: int) -> list[ImageId]:
        """Return some of the images that ``ExpireImages`` would forget."""
        return [row[0] for row in await self._reader.rows(_EXPIRED + "LIMIT ?2", (now_us, limit))]

    async def page(self, after: ImageKey | None, limit: int) -> list[ImageRow]:
        """Return the images that follow a key, newest first."""
        where = "created_at_us <= ?1 AND (created_at_us < ?1 OR id > ?2)"
        sql = f"{_IMAGES} WHERE {where} ORDER BY created_at_us DESC, id LIMIT ?3"
        rows = await self._reader.rows(sql, (*(after or (2**63 - 1, "")), limit))
        return [_image_row(row) for row in rows]

    async def layer(self, key: str) -> ImageId | None:
        """The image that a build step with this cache key made."""
        found = await self._reader.rows("SELECT image_id FROM layers WHERE key = ?", (key,))
        return ImageId(found[0][0]) if found else None

    async def is_recorded(self, image: ImageId) -> bool:
        """Return whether an image is listed, the result of a build step, or a volume's version."""
        found = await self._reader.rows(
            "SELECT 1 FROM images WHERE id = ?1 UNION ALL SELECT 1 FROM layers WHERE image_id = ?1"
            " UNION ALL SELECT 1 FROM volume_versions WHERE image_id = ?1 LIMIT 1",
            (image,),
        )
        return bool(found)

    async def layer_with_time(self, key: str) -> tuple[ImageId, int] | None:
        """The same, with the time at which the key was last recorded."""
        found = await self._reader.rows("SELECT image_id, at_us FROM layers WHERE key = ?", (key,))
        return (ImageId(found[0][0]), found[0][1]) if found else None

    async def layers(self) -> list[tuple[str, ImageId, int]]:
        """All keys, each with its image and its time."""
        rows = await self._reader.rows("SELECT key, image_id, at_us FROM layers")
        return [(key, image, at_us) for key, image, at_us in rows]

    async def uploads(self, sha256s: Iterable[str]) -> dict[str, Digest]:
        """The blobs that clients know by these SHA-256; unknown ones are absent from the result."""
        wanted = msgspec.json.encode(list(sha256s)).decode()
        found = await self._reader.rows(
            # One row for all: the reading thread would wait for the GIL after each.
            "SELECT json_group_object(sha256, digest) FROM uploads"
            " WHERE sha256 IN (SELECT value FROM json_each(?))",
            (wanted,),
        )
        return msgspec.json.decode(found[0][0], type=dict[str, Digest])

    async def upload_sizes(self, blobs: Iterable[Digest]) -> dict[Digest, int]:
        """Return the sizes of those blobs that clients have uploaded."""
        found = await self._reader.rows(
            "SELECT json_group_object(digest, size_bytes) FROM uploads"
            " WHERE digest IN (SELECT value FROM json_each(?))",
            (msgspec.json.encode(list(blobs)).decode(),),
        )
        return msgspec.json.decode(found[0][0], type=dict[Digest, int])

    async def old_uploads(self, before_us: int, *, after: str, limit: int) -> dict[Digest, int]:
        """Return a page of the blobs that were last uploaded before a time, with their sizes."""
        rows = await self._reader.rows(
            "SELECT json_group_object(digest, size_bytes) FROM (SELECT digest, size_bytes"
            " FROM uploads WHERE digest > ? AND at_us < ? ORDER BY digest LIMIT ?)",
            (after, before_us, limit),
        )
        return msgspec.json.decode(rows[0][0], type=dict[Digest, int])
