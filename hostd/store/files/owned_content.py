"""Finds the content that the state keeps for each person."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection
from typing import Final

from hostd.store.files import served_weights
from hostd.store.files.earlier_attempts import ATTEMPTS, IS_EARLIER, IS_EXPENDABLE
from hostd.store.files.job_content import JobContent, content_of_jobs, in_other_jobs
from hostd.store.files.retired_versions import RETAINED
from hostd.store.reading import Reader

UPLOADS_AT_ONCE: Final = 10_000
_NAME = "iif(o.environment = 'main', '', o.environment || '/') || o.name"
_VOLUME = f"""{_NAME}, coalesce((SELECT name FROM users WHERE id = o.owner), w.owner, ''),
    v.image_id, 0 FROM {{}} v JOIN objects o ON o.id = v.volume_id
    LEFT JOIN owners w ON subject = o.id"""  # noqa: S608
_NEWEST = "(SELECT max(version) FROM volume_versions WHERE volume_id = o.id)"
_VERSIONS = f"{_VOLUME.format('volume_versions')} WHERE w.owner IS NOT '{served_weights.OWNER}'"
_WORKSPACE = "name, owner, json_extract(saved, '$.{}'), 0 FROM workspaces WHERE deleted_at_us {}"
_VALUES = f"""{_NAME}, coalesce((SELECT name FROM users WHERE id = o.owner), w.owner, ''),
    blob, u.size_bytes FROM {{}} JOIN objects o ON o.content_id = {{}}
    JOIN uploads u ON u.digest = blob LEFT JOIN owners w ON subject = o.id"""  # noqa: S608
_OF_JOB = "JOIN jobs ON jobs.id = job_id"
_OF_ATTEMPTS = (
    f"owner, t.value, 0 FROM {ATTEMPTS}, json_each(json_array(f.files, saved, image_id)) t"
)
_QUERIES: Final = {
    "volume": [f"{_VERSIONS} AND version = {_NEWEST}"],
    "home": [_WORKSPACE.format("home", "= 0")],
    "workspace": [_WORKSPACE.format("root", "= 0")],
    "jobs' files and logs": [
        "'', owner, t.atom, 0 FROM jobs, json_each(layers) t"
        " WHERE t.key < json_array_length(layers) - 1",
        f"'', owner, files, 0 FROM job_tasks {_OF_JOB}",
        f"'', owner, files, 0 FROM job_rank_files {_OF_JOB}",
        f"'', {_OF_ATTEMPTS} WHERE NOT {IS_EARLIER}",
        "'', owner, image_id, 0 FROM attempt_results JOIN job_attempts USING (container_id)"
        f" {_OF_JOB}",
        "'', owner, blob, size_bytes FROM job_logs JOIN job_attempts USING (container_id)"
        f" {_OF_JOB}",
    ],
    "dict": [_VALUES.format("dict_entries", "dict_id")],
    "queue": [_VALUES.format("queue_items", "queue_id")],
    "old versions": [f"{_VERSIONS} AND version < {_NEWEST}"],
    "earlier attempts": [f"jobs.id, {_OF_ATTEMPTS} WHERE {IS_EARLIER} AND NOT {IS_EXPENDABLE}"],
    "deleted volume": [
        f"{_NAME}, coalesce((SELECT name FROM users WHERE users.id = user_id), owner),"  # noqa: S608
        " json_extract(t.value, '$[2]'), 0 FROM deleted_volumes o, json_each(versions) t"
    ],
    "deleted workspace": [_WORKSPACE.format(part, "> 0") for part in ("home", "root")],
    "served weights": [
        "'', '', image_id, 0 FROM volume_versions JOIN owners ON subject = volume_id"
        f" WHERE owner = '{served_weights.OWNER}'"
    ],
    "versions for kept jobs": [
        f"'', owner, image_id, 0 FROM job_volumes {_OF_JOB} WHERE is_kept AND NOT is_empty"
    ],
    "versions for replays": [_VOLUME.format(f"(SELECT * FROM {RETAINED})")],  # noqa: S608
    "conflicts": [_VOLUME.format("volume_conflicts")],
    "results of calls": [
        f"'', coalesce(owner, ''), blob, {size} FROM {table} LEFT JOIN owners ON subject = call_id"
        for table, size in (
            ("artifacts", "size_bytes"),
            ("call_inputs", "0"),
            ("failed_inputs", "0"),
        )
    ],
    "earlier attempts (resumed)": [
        f"jobs.id, {_OF_ATTEMPTS} WHERE {IS_EARLIER} AND {IS_EXPENDABLE}"
    ],
}
"""Each selects a name, an owner, an image or a blob, and a blob's size if the state knows it.
The kinds that last longest come first."""
_UPLOADS = """
SELECT max(sha256), json_group_array(json_array(digest, size_bytes, at_us, uploader)) FROM (
    SELECT sha256, digest, size_bytes, at_us, coalesce(uploader, '') AS uploader
    FROM uploads LEFT JOIN upload_requests USING (at_us) WHERE sha256 > ? ORDER BY sha256 LIMIT ?
)
"""


async def _held(reader: Reader, query: str, owner: str | None) -> list[tuple[str, str, str, int]]:
    if owner is None:
        return await reader.rows(f"SELECT DISTINCT {query}")
    # Without the fixed order of its tables, SQLite begins with the index of the owner's jobs.
    held = f"WITH held (name, owner, content, size) AS (SELECT {query.replace('CROSS ', '')})"
    return await reader.rows(f"{held} SELECT DISTINCT * FROM held WHERE owner = ?", (owner,))  # noqa: S608


class OwnedContent:
    """Searches the state."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(self, of_owner: str | None = None) -> dict[tuple[str, str, str], dict[str, int]]:
        """Return everybody's images and blobs, or one person's, by kind, name and owner."""
        found: dict[tuple[str, str, str], dict[str, int]] = {}
        async with self._reader.snapshot() as reader:
            for kind, queries in _QUERIES.items():
                for query in queries:
                    for name, owner, content, size in await _held(reader, query, of_owner):
                        if content and content.startswith(("im-", "blake3:")):
                            found.setdefault((kind, name, owner), {}).setdefault(content, size)
        return found

    async def of_jobs(self, job_ids: Collection[str]) -> list[JobContent]:
        """Return the images and blobs of each of these jobs."""
        return await content_of_jobs(self._reader, job_ids)

    async def in_other_jobs(
        self, owner: str, names: Collection[str], job_ids: Collection[str]
    ) -> set[str]:
        """Return those images and blobs that a person also has in jobs other than these."""
        return await in_other_jobs(self._reader, owner, names, job_ids)

    async def uploads(self) -> AsyncIterator[str]:
        """Yield JSON pages of all uploads, each with its blob, size, time and uploader's key."""
        after = ""
        while (row := (await self._reader.rows(_UPLOADS, (after, UPLOADS_AT_ONCE)))[0])[0]:
            after, page = row
            yield page
