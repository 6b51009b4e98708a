"""Finds in the state what jobs have written, for the index in ``origins.py``."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import NamedTuple

from hostd.ids import ImageId
from hostd.store.reading import Reader
from hostd.store.work.origins import Source

_LAYERS = """
WITH chosen AS MATERIALIZED (SELECT id, owner, number FROM jobs WHERE {jobs})
SELECT id, position, 0, '', 0, files, owner, number
FROM chosen CROSS JOIN job_tasks ON job_id = id WHERE files != ''
UNION ALL SELECT id, position, rank, '', 0, files, owner, number
FROM chosen CROSS JOIN job_rank_files ON job_id = id
"""
_VERSIONS = """
SELECT job.id, position, rank, v.volume_id, v.version, v.image_id, job.owner, job.number
FROM volume_versions v
CROSS JOIN job_attempts a ON a.container_id = v.writer CROSS JOIN jobs job ON job.id = a.job_id
WHERE ? OR NOT (v.is_draft AND a.ended_at_us = 0
    AND v.version = (SELECT max(version) FROM volume_versions WHERE volume_id = v.volume_id))
ORDER BY v.volume_id, v.version
"""
_LIVE_VERSIONS = """
SELECT job.id, min(position), min(rank), v.volume_id, v.version, v.image_id, job.owner, job.number
FROM live_writers w CROSS JOIN volume_versions v USING (volume_id, version)
CROSS JOIN job_attempts a USING (container_id) CROSS JOIN jobs job ON job.id = a.job_id
LEFT JOIN live_volumes l ON l.volume_id = v.volume_id
WHERE ? OR NOT v.is_draft OR job.ended_at_us > 0
GROUP BY v.volume_id, v.version, job.id, iif(l.job_id = job.id, 0, position)
"""
"""A version of a live volume counts for each task that could write it, and a job's shared
directory once for the whole job."""

Cursor = tuple[int, int]
"""The end and the number of a job."""


class LiveWriter(NamedTuple):
    """A container that could write to a live volume."""

    container_id: str
    is_own: bool
    """It belongs to the task that is asked about."""
    started_at_us: int
    ended_at_us: int


class JobOutputs:
    """Lists the layers of tasks, and the versions of volumes that their attempts committed."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of_ended(self, after: Cursor, limit: int) -> tuple[list[Source], Cursor]:
        """Return the layers of the next jobs to have ended, and the cursor behind these."""
        # With "ended_at_us > 0", SQLite would walk the index from its beginning.
        where = "ended_at_us >= max(?1, 1) AND (ended_at_us, number) > (?1, ?2)"
        ends = await self._reader.rows(
            f"SELECT ended_at_us, number FROM jobs WHERE {where} ORDER BY 1, 2 LIMIT ?3",  # noqa: S608
            (*after, limit),
        )
        if not ends:
            return [], after
        where = "ended_at_us BETWEEN max(?1, 1) AND ?3 AND (ended_at_us, number) > (?1, ?2)"
        where += " AND (ended_at_us, number) <= (?3, ?4)"
        return await self._sources(_LAYERS.format(jobs=where), *after, *ends[-1]), tuple(ends[-1])

    async def of_open(self) -> list[Source]:
        """Return the layers of the jobs that have not ended."""
        return await self._sources(_LAYERS.format(jobs="ended_at_us = 0"))

    async def of_job(self, job_id: str) -> list[Source]:
        """Return the layers of one job."""
        return await self._sources(_LAYERS.format(jobs="id = ?"), job_id)

    async def of_jobs(self, job_ids: Sequence[str], limit: int) -> list[Source]:
        """Return the layers of some jobs, beginning with those of the latest."""
        sql = _LAYERS.format(jobs="id IN (SELECT value FROM json_each(?))")
        order = "ORDER BY number DESC, position, 3 LIMIT ?"
        return await self._sources(f"{sql} {order}", json.dumps(job_ids), limit)

    async def in_volumes(self, *, with_drafts: bool) -> list[Source]:
        """Return the versions that jobs wrote. A draft that is newest is replaced in seconds."""
        live = await self._sources(_LIVE_VERSIONS, with_drafts)
        return [*await self._sources(_VERSIONS, with_drafts), *live]

    async def live_writers(self, source: Source) -> list[LiveWriter]:
        """Return who could write a version of a live volume. A job's shared directory has none."""
        rows = await self._reader.rows(
            "SELECT container_id, (job_id, position) IS (?1, ?2), coalesce(started_at_us, 0),"
            " coalesce(nullif(ended_at_us, 0), 1 << 62)"
            " FROM live_writers LEFT JOIN job_attempts USING (container_id)"
            " WHERE (volume_id, version) = (?3, ?4)"
            " AND NOT EXISTS (SELECT 1 FROM live_volumes WHERE (volume_id, job_id) = (?3, ?1))",
            (source.job_id, source.position, source.volume_id, source.version),
        )
        return list(map(LiveWriter._make, rows))

    async def before(self, source: Source) -> tuple[int, ImageId | None] | None:
        """Return the version that a source has changed; None if that is no longer stored.

        Drafts of the same writer may have lain in between, so the numbers need not be adjacent.
        """
        rows = await self._reader.rows(
            "SELECT version, image_id, follows_gap FROM volume_versions"
            " WHERE volume_id = ? AND version <= ? ORDER BY version DESC LIMIT 2",
            (source.volume_id, source.version),
        )
        if rows and rows[0][0] != source.version:
            return None  # The source has just been retired itself.
        if len(rows) == 2:
            return None if rows[0][2] else (rows[1][0], rows[1][1])
        was_empty = await self._reader.rows(
            "SELECT 1 FROM volume_versions v JOIN job_volumes j"
            " ON (j.container_id, j.volume_id) = (v.writer, v.volume_id)"
            " WHERE (v.volume_id, v.version) = (?1, ?2) AND is_empty AND (?2 = 1 OR NOT EXISTS"
            " (SELECT 1 FROM job_volumes o WHERE o.volume_id = ?1 AND o.is_written"
            " AND o.container_id != j.container_id AND o.is_empty))",
            (source.volume_id, source.version),
        )
        return (0, None) if was_empty or source.version == 1 else None

    async def _sources(self, sql: str, *values: object) -> list[Source]:
        return list(map(Source._make, await self._reader.rows(sql, values)))
