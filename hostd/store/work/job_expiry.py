"""Lets go of what old jobs ran on: their images, and the earlier versions of volumes.

A job's own files stay until somebody purges it. Its image is far larger and is only needed to run
it again, so it stays for ``limits.image_days`` after the job's end, unless the job is kept. The job
goes on naming the image, and ``mentions.py`` passes over that name once it is listed here.
"""

from __future__ import annotations

import sqlite3
from typing import Final

import msgspec

from hostd.ids import ImageId
from hostd.store.change import Change, Domain
from hostd.store.engine.deferred_deletions import STEP_WEIGHT
from hostd.store.files.retired_versions import ROWS_OF_VERSIONS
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
_RECENT_JOBS: Final = """SELECT id FROM jobs WHERE ended_at_us = 0
    UNION ALL SELECT id FROM jobs WHERE ended_at_us >= ?1 UNION ALL SELECT job_id FROM kept_jobs"""
RECENT_US: Final = 3_600 * 1_000_000
"""Longer than the clocks of two leaders differ."""


class ExpireJobSources(Change, frozen=True, kw_only=True):
    """Release deleted images and retired versions that only old jobs have used.

    The proposer has searched all jobs for them. The command looks only at the jobs that may have
    begun to use them since: those that are open or kept, or have just ended.
    """

    searched_at_us: int = 0
    """When the proposer's search began."""
    images: tuple[ImageId, ...] = ()
    versions: tuple[tuple[str, int], ...] = ()
    """Each is given as a volume's id and a number."""
    why: str
    """A clause for the owners of the jobs that have read a version."""


def _expire(db: sqlite3.Connection, _index: int, command: ExpireJobSources) -> None:
    since_us = max(command.searched_at_us - RECENT_US, 1)
    used = " UNION ALL ".join(
        f"SELECT coalesce(json_extract(layers, '$[#-1]'), '') FROM {table} WHERE {key} IN recent"  # noqa: S608
        for table, key in JOB_TABLES.items()
    )
    db.execute(
        f"WITH recent AS ({_RECENT_JOBS})"  # noqa: S608
        " INSERT OR IGNORE INTO expired_job_images SELECT value FROM json_each(?2)"
        f" WHERE value NOT IN (SELECT id FROM images) AND value NOT IN ({used})",
        (since_us, msgspec.json.encode(command.images).decode()),
    )
    db.execute(
        "UPDATE retired_versions SET why_released = ?3"  # noqa: S608
        f" WHERE rowid IN ({ROWS_OF_VERSIONS.format('?2')}) AND why_released = ''"
        " AND (volume_id, image_id) NOT IN"
        f" (SELECT volume_id, image_id FROM job_volumes WHERE job_id IN ({_RECENT_JOBS}))",
        (since_us, msgspec.json.encode(command.versions).decode(), command.why),
    )


DOMAIN = Domain(tables=TABLES, commands={ExpireJobSources: _expire})


class JobExpiry:
    """Finds what old jobs have lost, or are about to."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def commands(self, before_us: int, *, why: str, now_us: int) -> list[ExpireJobSources]:
        """Return the commands that release what only jobs from before a time have used."""
        images = await self._reader.rows(_IMAGES_DUE, (before_us,))
        sql = f"SELECT volume_id, version FROM retired_versions WHERE {_VERSIONS_DUE}"  # noqa: S608
        versions = await self._reader.rows(sql, (before_us,))
        return [
            ExpireJobSources(
                at_us=now_us,
                searched_at_us=now_us,
                images=tuple(row[0] for row in images[at : at + STEP_WEIGHT]),
                versions=tuple(versions[at : at + STEP_WEIGHT]),
                why=why,
            )
            for at in range(0, max(len(images), len(versions)), STEP_WEIGHT)
        ]

    async def has_expired(self, image_id: ImageId) -> bool:
        """Return whether the jobs that name an image have lost it."""
        sql = "SELECT 1 FROM expired_job_images WHERE image_id = ?"
        return bool(await self._reader.rows(sql, (image_id,)))
