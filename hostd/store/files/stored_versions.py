"""Says in SQL whether the version of a volume that a job has read is still stored."""

from typing import Final

# The history comes last, because no index finds an image in it.
IS_STORED: Final = """(
    is_empty
    OR EXISTS (SELECT 1 FROM job_volumes k INDEXED BY job_volumes_kept WHERE k.is_kept
               AND (k.volume_id, k.image_id) = (job_volumes.volume_id, job_volumes.image_id))
    OR EXISTS (SELECT 1 FROM retired_versions r JOIN objects o ON o.id = r.volume_id
               WHERE (r.volume_id, r.image_id) = (job_volumes.volume_id, job_volumes.image_id)
               AND r.why_released = '')
    OR EXISTS (SELECT 1 FROM volume_versions v
               WHERE (v.volume_id, v.image_id) = (job_volumes.volume_id, job_volumes.image_id))
)"""
"""The condition, for a row of ``job_volumes``."""
PROTECT: Final = f"UPDATE job_volumes SET follows_keep = 1, is_kept = {IS_STORED}"  # noqa: S608
"""The start of a statement that protects the versions of rows, as far as they are stored."""
