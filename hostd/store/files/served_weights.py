"""Publishes a served model together with a copy of the version that holds its weights.

As with a replay, the copy is an ephemeral volume that shares the version's image, so it stores
nothing. It is private and belongs to no user, so it gives nobody access to the original's files.
"""

from __future__ import annotations

import sqlite3
from typing import NamedTuple

from hostd.ids import ImageId
from hostd.store import apps
from hostd.store.change import Domain
from hostd.store.objects import CreateObject, create_object
from hostd.store.reading import Reader
from hostd.store.work.job_replays import NEVER_US, VolumeCopy, add_first_version

OWNER = "a served model"
"""No user can have this name."""

TABLES = """
CREATE TABLE served_weights (
    copy_id    TEXT PRIMARY KEY,      -- objects.id
    app_id     TEXT NOT NULL,
    model      TEXT NOT NULL,         -- its name in requests
    volume_id  TEXT NOT NULL,         -- the original
    version    INTEGER NOT NULL
) STRICT;
-- Containers of the replaced version may still be starting, so its copy stays for an hour.
CREATE TRIGGER replaced_weights_expire AFTER INSERT ON app_versions BEGIN
    UPDATE objects SET expires_at_us = min(expires_at_us, new.at_us + 3600000000)
    WHERE id IN (SELECT copy_id FROM served_weights WHERE app_id = new.app_id);
END;
CREATE TRIGGER weights_go_with_app AFTER UPDATE OF state ON apps WHEN new.state = 'stopped' BEGIN
    DELETE FROM objects WHERE id IN (SELECT copy_id FROM served_weights WHERE app_id = new.id);
END;
CREATE TRIGGER weights_go_with_copy AFTER DELETE ON objects BEGIN
    DELETE FROM served_weights WHERE copy_id = old.id;
END;
"""


class PublishModel(apps.PublishApp, frozen=True, kw_only=True):
    """Publish an app whose engine mounts this copy."""

    model: str
    weights: VolumeCopy


def _publish(db: sqlite3.Connection, index: int, command: PublishModel) -> object:
    published, copy = apps.DOMAIN.commands[apps.PublishApp](db, index, command), command.weights
    sql = "UPDATE objects SET expires_at_us = ? WHERE id = ?"
    if not db.execute(sql, (NEVER_US, copy.id)).rowcount:
        # Anybody who can compute the id could have taken it as a name, but no name has a space.
        volume = CreateObject(
            at_us=command.at_us,
            id=copy.id,
            object_kind="volume",
            environment=command.environment,
            name=f"{copy.id} of {command.model}",
            expires_at_us=NEVER_US,
            owner_name=OWNER,
            is_private=True,
        )
        create_object(db, index, volume)
        add_first_version(db, copy, at_us=command.at_us)
        values = (copy.id, command.id, command.model, copy.of_id, copy.of_version)
        db.execute("INSERT INTO served_weights VALUES (?, ?, ?, ?, ?)", values)
    return published


DOMAIN = Domain(tables=TABLES, commands={PublishModel: _publish})


class ServedVersion(NamedTuple):
    """A version of a volume that a model is served from."""

    model: str
    version: int
    image_id: ImageId


class ServedWeights:
    """Finds the versions that models are served from."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of(self, volume_id: str) -> list[ServedVersion]:
        """Return the versions of a volume that models have now."""
        rows = await self._reader.rows(
            "SELECT model, w.version, image_id FROM served_weights w"
            " JOIN objects o ON o.id = copy_id JOIN volume_versions v ON v.volume_id = copy_id"
            " WHERE w.volume_id = ? AND o.expires_at_us = ? ORDER BY model",
            (volume_id, NEVER_US),
        )
        return list(map(ServedVersion._make, rows))
