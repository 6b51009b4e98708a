"""Who has made each image, and the names that each person has given to images.

An image without a maker belongs to everybody, as do the names in ``image_names``. Both come from
registries that ask for no credentials, or from work without an owner.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence
from typing import NamedTuple

from hostd.errors import NotFoundError
from hostd.ids import ImageId
from hostd.store import images
from hostd.store.access.grants import copy_grants, image_subject
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE image_owners (
    image_id     TEXT NOT NULL,
    owner        TEXT NOT NULL,      -- several people have one image if their builds were equal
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
END;
"""


class OwnImage(Change, frozen=True, kw_only=True):
    """Record that a person has made an image. Nothing happens if the image is gone."""

    image_id: ImageId
    owner: str


class NameOwnImage(images.NameImage, frozen=True, kw_only=True):
    """Give an image a name of this person's. Who could use the name before can still use it."""

    owner: str


class DisownImage(Change, frozen=True, kw_only=True):
    """Take a person's ownership and names off an image that colleagues have too."""

    image_id: ImageId
    owner: str


def _own(db: sqlite3.Connection, _index: int, command: OwnImage) -> None:
    db.execute(
        "INSERT OR IGNORE INTO image_owners SELECT id, ?, ? FROM images WHERE id = ?",
        (command.owner, command.at_us, command.image_id),
    )


def _name(db: sqlite3.Connection, _index: int, command: NameOwnImage) -> None:
    if db.execute("SELECT 1 FROM images WHERE id = ?", (command.image_id,)).fetchone() is None:
        raise Reject(NotFoundError(f"image {command.image_id} does not exist"))
    name, owner = command.name, command.owner
    query = "SELECT image_id FROM own_image_names WHERE name = ? AND owner = ?"
    if (before := db.execute(query, (name, owner)).fetchone()) is not None:
        copy_grants(db, image_subject(before[0], owner), image_subject(command.image_id, owner))
    row = (name, owner, command.image_id, command.at_us)
    db.execute("INSERT OR REPLACE INTO own_image_names VALUES (?, ?, ?, ?)", row)


def _disown(db: sqlite3.Connection, _index: int, command: DisownImage) -> None:
    key = (command.image_id, command.owner)
    db.execute("DELETE FROM own_image_names WHERE image_id = ? AND owner = ?", key)
    db.execute("DELETE FROM grants WHERE subject = ?", (image_subject(*key),))
    # The last maker stays, since an image without one would be everybody's.
    db.execute(
        "DELETE FROM image_owners WHERE image_id = ?1 AND owner = ?2"
        " AND EXISTS (SELECT 1 FROM image_owners WHERE image_id = ?1 AND owner != ?2)",
        key,
    )


DOMAIN = Domain(
    tables=TABLES,
    commands={OwnImage: _own, NameOwnImage: _name, DisownImage: _disown},
)

_AMONG = "image_id IN (SELECT value FROM json_each(?1))"
_NAMES_OF_SOME = f"""
SELECT name FROM own_image_names WHERE {_AMONG} UNION SELECT name FROM image_names WHERE {_AMONG}
"""  # noqa: S608
_USERS = """
SELECT image_id, substr(key, length('used-' || image_id || '-') + 1) FROM layers
    WHERE image_id IN (SELECT value FROM json_each(?)) AND +key GLOB 'used-*'
UNION SELECT json_extract(CAST(terms AS TEXT), '$.image_id'), owner FROM jobs
    WHERE ended_at_us = 0 OR id IN kept_jobs
UNION SELECT json_extract(request, '$.image_id'), owner FROM workspaces WHERE NOT deleted_at_us
ORDER BY 2
"""
"""The keys of ``layers`` are those of ``build.expiry.use_key``."""


class ImageName(NamedTuple):
    """A name that an image has for one person, or for everybody if the owner is empty."""

    name: str
    owner: str
    image_id: ImageId


class ImageOwners:
    """Reads whose images and names are, and who uses the images."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def makers(self, image_ids: Sequence[str] | None = None) -> dict[str, list[str]]:
        """Return the makers of these images or of each, in order."""
        where = "?1 = 'null'" if image_ids is None else _AMONG
        sql = f"SELECT image_id, owner FROM image_owners WHERE {where} ORDER BY at_us"  # noqa: S608
        found: dict[str, list[str]] = {}
        for image, owner in await self._reader.rows(sql, (json.dumps(image_ids),)):
            found.setdefault(image, []).append(owner)
        return found

    async def makers_of(self, image_id: str) -> list[str]:
        """Return the makers of an image, in order."""
        return (await self.makers([image_id])).get(image_id, [])

    async def names(self, image_ids: Sequence[str] | None = None) -> list[ImageName]:
        """Return the names of these images or of each, with the latest first.

        Where another image has such a name too, that is included, since it may be the one meant.
        """
        where = "?1 = 'null'" if image_ids is None else f"name IN ({_NAMES_OF_SOME})"
        rows = await self._reader.rows(
            f"SELECT name, owner, image_id, at_us FROM own_image_names WHERE {where}"  # noqa: S608
            f" UNION ALL SELECT name, '', image_id, at_us FROM image_names WHERE {where}"
            " ORDER BY at_us DESC",
            (json.dumps(image_ids),),
        )
        return [ImageName(*row[:3]) for row in rows]

    async def named(self, name: str) -> list[ImageName]:
        """Return people's images of a name. Its exact spelling comes before ``:latest`` or none."""
        rows = await self._reader.rows(
            "SELECT name, owner, image_id FROM own_image_names WHERE name IN (?1, ?1 || ?2)"
            " ORDER BY name != ?3, at_us DESC",
            (name.removesuffix(images.LATEST), images.LATEST, name),
        )
        return [ImageName(*row) for row in rows]

    async def users(self, image_ids: Sequence[str]) -> dict[str, list[str]]:
        """Return who has built or run these images, or has them in a workspace or in a job."""
        found: dict[str, list[str]] = {}
        for image, user in await self._reader.rows(_USERS, (json.dumps(image_ids),)):
            if user:
                found.setdefault(image, []).append(user)
        return found
