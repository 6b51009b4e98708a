"""Who has made each image, and the names that each person has given to images.

``image_names`` says what a name means to those who have not given it themselves: the image that
got it last. Images and names from a registry, and those without an owner, belong to everybody.
"""

from __future__ import annotations

import sqlite3
from typing import NamedTuple

from hostd.ids import ImageId
from hostd.store import images
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE image_owners (
    image_id     TEXT NOT NULL,
    owner        TEXT NOT NULL,      -- several people have one image if their builds were equal
    is_unlisted  INTEGER NOT NULL,   -- 1: it is of a project, so others' lists leave it out
    at_us        INTEGER NOT NULL,
    PRIMARY KEY (image_id, owner)
) STRICT, WITHOUT ROWID;
CREATE TABLE own_image_names (
    name      TEXT NOT NULL,
    owner     TEXT NOT NULL,
    image_id  TEXT NOT NULL,
    at_us     INTEGER NOT NULL,
    PRIMARY KEY (name, owner)
) STRICT, WITHOUT ROWID;
CREATE INDEX own_image_names_by_image ON own_image_names (image_id);
CREATE TRIGGER owners_go_with_image AFTER DELETE ON images BEGIN
    DELETE FROM image_owners WHERE image_id = old.id;
    DELETE FROM own_image_names WHERE image_id = old.id;
    -- A name of the deleted image returns to the image that had it before.
    INSERT OR IGNORE INTO image_names
        SELECT name, image_id, at_us FROM own_image_names ORDER BY at_us DESC, owner;
END;
"""


class OwnImage(Change, frozen=True, kw_only=True):
    """Record that a person has made an image. Nothing happens if the image is gone."""

    image_id: ImageId
    owner: str
    is_unlisted: bool = False


class NameOwnImage(images.NameImage, frozen=True, kw_only=True):
    """Name an image, and let the name keep that meaning for this person."""

    owner: str


class DisownImage(Change, frozen=True, kw_only=True):
    """Take a person's ownership and names off an image that colleagues have too."""

    image_id: ImageId
    owner: str


def _own(db: sqlite3.Connection, _index: int, command: OwnImage) -> None:
    db.execute(
        "INSERT INTO image_owners SELECT id, ?, ?, ? FROM images WHERE id = ?"
        " ON CONFLICT (image_id, owner) DO UPDATE"
        " SET is_unlisted = is_unlisted AND excluded.is_unlisted",
        (command.owner, command.is_unlisted, command.at_us, command.image_id),
    )


def _name(db: sqlite3.Connection, index: int, command: NameOwnImage) -> None:
    is_everybodys = db.execute(
        "SELECT 1 FROM image_names WHERE name = ?"
        " AND name NOT IN (SELECT name FROM own_image_names)",
        (command.name,),
    ).fetchone()
    images.DOMAIN.commands[images.NameImage](db, index, command)
    if not is_everybodys:
        row = (command.name, command.owner, command.image_id, command.at_us)
        db.execute("INSERT OR REPLACE INTO own_image_names VALUES (?, ?, ?, ?)", row)


def _disown(db: sqlite3.Connection, _index: int, command: DisownImage) -> None:
    key = (command.image_id, command.owner)
    db.execute(
        "DELETE FROM image_names WHERE image_id = ?1"
        " AND name IN (SELECT name FROM own_image_names WHERE image_id = ?1 AND owner = ?2)",
        key,
    )
    db.execute("DELETE FROM own_image_names WHERE image_id = ? AND owner = ?", key)
    db.execute("DELETE FROM image_owners WHERE image_id = ? AND owner = ?", key)
    db.execute(
        "INSERT OR IGNORE INTO image_names"
        " SELECT name, image_id, at_us FROM own_image_names ORDER BY at_us DESC, owner"
    )


DOMAIN = Domain(
    tables=TABLES,
    commands={OwnImage: _own, NameOwnImage: _name, DisownImage: _disown},
)

_USERS = """
SELECT image_id, substr(key, length('used-' || image_id || '-') + 1) FROM layers
    WHERE key GLOB 'used-*'
UNION SELECT json_extract(CAST(terms AS TEXT), '$.image_id'), owner FROM jobs
    WHERE ended_at_us = 0 OR id IN kept_jobs
UNION SELECT json_extract(request, '$.image_id'), owner FROM workspaces WHERE NOT deleted_at_us
ORDER BY 2
"""
"""The keys of ``layers`` are those of ``build.expiry.use_key``."""


class ImageName(NamedTuple):
    """A name that an image has for one person, or for all others if the owner is empty."""

    name: str
    owner: str
    image_id: ImageId


class ImageOwners:
    """Reads whose images and names are, and who uses the images."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def makers(self, image_id: str = "") -> dict[str, dict[str, bool]]:
        """Return the makers of one image or of each, in order, with whether theirs is unlisted."""
        where = "image_id = ?" if image_id else "? = ''"
        sql = f"SELECT * FROM image_owners WHERE {where} ORDER BY at_us"  # noqa: S608
        found: dict[str, dict[str, bool]] = {}
        for image, owner, is_unlisted, _ in await self._reader.rows(sql, (image_id,)):
            found.setdefault(image, {})[owner] = bool(is_unlisted)
        return found

    async def names(self) -> list[ImageName]:
        """Return all names of images, with the latest first."""
        rows = await self._reader.rows(
            "SELECT name, owner, image_id, at_us FROM own_image_names"
            " UNION ALL SELECT name, '', image_id, at_us FROM image_names ORDER BY at_us DESC"
        )
        return [ImageName(*row[:3]) for row in rows]

    async def named(self, name: str, owner: str) -> ImageId | None:
        """Return the image to which a person has given a name, with or without ``:latest``."""
        rows = await self._reader.rows(
            "SELECT image_id FROM own_image_names WHERE name IN (?1, ?1 || ?2) AND owner = ?3"
            " ORDER BY name != ?4",
            (name.removesuffix(images.LATEST), images.LATEST, owner, name),
        )
        return ImageId(rows[0][0]) if rows else None

    async def users(self) -> dict[str, list[str]]:
        """Return who has built or run each image, or has it in a workspace or in a job."""
        found: dict[str, list[str]] = {}
        for image, user in await self._reader.rows(_USERS):
            if user:
                found.setdefault(image, []).append(user)
        return found
