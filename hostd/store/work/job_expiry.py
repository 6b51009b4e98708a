"""Lets go of what old jobs ran on: their images, and the earlier versions of volumes.

A job's own files stay until somebody purges it. Its image is far larger and is only needed to run
it again, so it stays for ``limits.image_days`` after the job's end, unless the job is kept. The job
goes on naming the image, and ``mentions.py`` passes over that name once it is listed here.
"""

from __future__ import annotations

import sqlite3
from typing import Final

from hostd.ids import ImageId
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE expired_job_images (
    image_id  TEXT PRIMARY KEY
) STRICT, WITHOUT ROWID;
CREATE TRIGGER expired_image_comes_back AFTER INSERT ON images BEGIN
    DELETE FROM expired_job_images WHERE image_id = new.id;
END;
"""
JOB_TABLES: Final = {"jobs": "id", "job_revisions": "job_id"}
"""The tables in which a job names its image, each with the column of the job's id."""
OLD_JOBS: Final = "SELECT id FROM jobs WHERE ended_at_us BETWEEN 1 AND ?1 AND id NOT IN kept_jobs"
"""SQL for the jobs that are not kept and have ended before the first parameter."""
_IMAGES_DUE: Final = f"""
SELECT json_extract(layers, '$[#-1]') AS image_id
FROM (SELECT id, layers FROM jobs UNION ALL SELECT job_id, layers FROM job_revisions)
WHERE image_id NOT NULL
AND image_id NOT IN (SELECT id FROM images) AND image_id NOT IN expired_job_images
GROUP BY image_id HAVING min(id IN ({OLD_JOBS}))
"""  # noqa: S608 - constants
_VERSIONS_DUE: Final = f"""
why_released = '' AND (volume_id, image_id) IN (SELECT volume_id, image_id FROM job_volumes
    GROUP BY volume_id, image_id HAVING min(job_id IN ({OLD_JOBS})))
"""  # noqa: S608 - constants


class ExpireJobSources(Change, frozen=True, kw_only=True):
    """Release the deleted images and the retired versions that only old jobs have used."""

    before_us: int
    why: str
    """A clause for the owners of the jobs that have read a version."""


def _expire(db: sqlite3.Connection, _index: int, command: ExpireJobSources) -> None:
    db.execute(f"INSERT INTO expired_job_images {_IMAGES_DUE}", (command.before_us,))
    db.execute(
        f"UPDATE retired_versions SET why_released = ?2 WHERE {_VERSIONS_DUE}",  # noqa: S608
        (command.before_us, command.why),
    )


DOMAIN = Domain(tables=TABLES, commands={ExpireJobSources: _expire})


class JobExpiry:
    """Finds what old jobs have lost, or are about to."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def is_due(self, before_us: int) -> bool:
        """Return whether ``ExpireJobSources`` would release anything."""
        sql = f"{_IMAGES_DUE} UNION ALL SELECT image_id FROM retired_versions WHERE {_VERSIONS_DUE}"  # noqa: S608
        return bool(await self._reader.rows(f"{sql} LIMIT 1", (before_us,)))

    async def has_expired(self, image_id: ImageId) -> bool:
        """Return whether the jobs that name an image have lost it."""
        sql = "SELECT 1 FROM expired_job_images WHERE image_id = ?"
        return bool(await self._reader.rows(sql, (image_id,)))
