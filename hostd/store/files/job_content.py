"""Finds the content that each job keeps, for the preview of a purge."""

from __future__ import annotations

import json
from collections.abc import Collection
from typing import Final, NamedTuple

from hostd.model.job_purges import PurgedPart
from hostd.store.files.earlier_attempts import IS_EARLIER
from hostd.store.reading import Reader

_OF_JOB: Final = "JOIN jobs ON jobs.id = job_id"
_OF_ATTEMPT: Final = f"JOIN job_attempts USING (container_id) {_OF_JOB}"
_CONTENT: Final = f"""
SELECT jobs.id AS job_id, -1, 'all', t.atom AS name, 0 FROM jobs, json_each(layers) t
    WHERE {{jobs}} AND t.key < json_array_length(layers) - 1
UNION ALL SELECT job_id, -1, 'all', image_id, 0 FROM live_volumes
    JOIN volume_versions USING (volume_id) {_OF_JOB} WHERE {{jobs}}
UNION ALL SELECT job_id, position, 'all', image_id, 0 FROM attempt_results {_OF_ATTEMPT}
    WHERE {{jobs}}
UNION ALL SELECT job_id, position, 'all', blob, size_bytes FROM job_logs {_OF_ATTEMPT}
    WHERE {{jobs}}
UNION ALL SELECT job_id, position, 'files', files, 0 FROM job_tasks {_OF_JOB} WHERE {{jobs}}
UNION ALL SELECT job_id, position, 'files', files, 0 FROM job_rank_files {_OF_JOB} WHERE {{jobs}}
UNION ALL SELECT jobs.id, a.position, iif({IS_EARLIER}, 'earlier_attempts', 'files'), t.value, 0
    FROM job_attempts a JOIN attempt_files f USING (container_id)
    JOIN job_tasks task USING (job_id, position) JOIN jobs ON jobs.id = a.job_id,
    json_each(json_array(f.files, saved, image_id)) t WHERE {{jobs}}
"""  # noqa: S608 - constants


class JobContent(NamedTuple):
    """An image or a blob of a job."""

    job_id: str
    position: int
    """-1 if it belongs to all tasks."""
    part: PurgedPart
    """The smallest purge that deletes it."""
    name: str
    size_bytes: int
    """0 for an image."""


async def content_of_jobs(reader: Reader, job_ids: Collection[str]) -> list[JobContent]:
    """Return the content of some jobs."""
    content = _CONTENT.format(jobs="jobs.id IN (SELECT value FROM json_each(?1))")
    sql = f"SELECT DISTINCT * FROM ({content}) WHERE name GLOB 'im-*' OR name GLOB 'blake3:*'"  # noqa: S608
    return list(map(JobContent._make, await reader.rows(sql, (json.dumps([*job_ids]),))))


async def in_other_jobs(
    reader: Reader, owner: str, names: Collection[str], job_ids: Collection[str]
) -> set[str]:
    """Return those images and blobs that a person also has in jobs other than these."""
    sql = (
        f"SELECT DISTINCT name FROM ({_CONTENT.format(jobs='jobs.owner = ?1')})"  # noqa: S608
        " WHERE name IN (SELECT value FROM json_each(?2))"
        " AND job_id NOT IN (SELECT value FROM json_each(?3))"
    )
    rows = await reader.rows(sql, (owner, json.dumps([*names]), json.dumps([*job_ids])))
    return {row[0] for row in rows}
