"""Finds the content that each job keeps, for the preview of a purge."""

from __future__ import annotations

from typing import Final, NamedTuple

from hostd.model.job_purges import PurgedPart
from hostd.store.files.earlier_attempts import ATTEMPTS, IS_EARLIER
from hostd.store.reading import Reader

_OF_JOB: Final = "JOIN jobs ON jobs.id = job_id"
_OF_ATTEMPT: Final = f"JOIN job_attempts USING (container_id) {_OF_JOB}"
_CONTENT: Final = f"""
SELECT jobs.id, -1, 'all', t.atom, 0 FROM jobs, json_each(layers) t
    WHERE owner = ?1 AND t.key < json_array_length(layers) - 1
UNION SELECT job_id, -1, 'all', image_id, 0 FROM live_volumes
    JOIN volume_versions USING (volume_id) {_OF_JOB} WHERE jobs.owner = ?1
UNION SELECT job_id, position, 'all', image_id, 0 FROM attempt_results {_OF_ATTEMPT}
    WHERE owner = ?1
UNION SELECT job_id, position, 'all', blob, size_bytes FROM job_logs {_OF_ATTEMPT} WHERE owner = ?1
UNION SELECT job_id, position, 'files', files, 0 FROM job_tasks {_OF_JOB} WHERE owner = ?1
UNION SELECT job_id, position, 'files', files, 0 FROM job_rank_files {_OF_JOB} WHERE owner = ?1
UNION SELECT jobs.id, a.position, iif({IS_EARLIER}, 'earlier_attempts', 'files'), t.value, 0
    FROM {ATTEMPTS}, json_each(json_array(f.files, saved, image_id)) t WHERE owner = ?1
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


async def content_of_jobs(reader: Reader, owner: str) -> list[JobContent]:
    """Return the content of all of a person's jobs."""
    found = map(JobContent._make, await reader.rows(_CONTENT, (owner,)))
    return [each for each in found if each.name and each.name.startswith(("im-", "blake3:"))]
