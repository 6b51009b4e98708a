"""Which objects of the state are broken without which images and blobs.

``mentions.py`` finds more: a digest in somebody's dict is worth keeping, and is not missed.
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Collection
from contextlib import closing
from pathlib import Path
from urllib.parse import quote

import msgspec

from hostd.store.files.retired_versions import RETAINED
from hostd.store.reading import Reader

_OBJECT = "o.kind || ' ' || iif(o.environment = 'main', '', o.environment || '/') || o.name"
_NEWEST = "(SELECT max(version) FROM volume_versions WHERE volume_id = o.id)"
_VERSIONS = "FROM volume_versions v JOIN objects o ON o.id = volume_id"
_QUERIES = (
    f"SELECT image_id, {_OBJECT} {_VERSIONS} WHERE version = {_NEWEST}",
    "SELECT DISTINCT t.atom,"
    " 'app ' || iif(a.environment = 'main', '', a.environment || '/') || a.name"
    " || iif(v.version = a.version, '', ' (version ' || v.version || ')')"
    " FROM apps a JOIN app_versions v ON v.app_id = a.id, json_tree(CAST(definition AS TEXT)) t"
    " WHERE a.state != 'stopped' AND t.path GLOB '*]' AND t.type = 'text'"
    " AND t.key IN ('image_id', 'serialized', 'digest')"
    " AND (t.key != 'image_id' OR v.version = a.version OR t.atom IN (SELECT id FROM images))",
    "SELECT t.value, 'workspace ' || name || ' of ' || owner FROM workspaces, json_each(json_array("
    "json_extract(saved, '$.home'), json_extract(saved, '$.root'),"
    " json_extract(request, '$.image_id'))) t WHERE t.value NOT NULL",
    "SELECT id, 'image ' || coalesce((SELECT min(name) FROM image_names WHERE image_id = id), id)"
    " FROM images",
    f"SELECT blob, {_OBJECT} FROM dict_entries JOIN objects o ON o.content_id = dict_id"  # noqa: S608
    " WHERE blob NOT NULL",
    f"SELECT blob, {_OBJECT} FROM queue_items JOIN objects o ON o.content_id = queue_id"  # noqa: S608
    " WHERE blob NOT NULL",
    "SELECT blob, 'call ' || call_id FROM call_inputs WHERE blob NOT NULL",
    "SELECT blob, 'call ' || call_id FROM failed_inputs WHERE blob NOT NULL",
    "SELECT blob, 'call ' || call_id FROM artifacts",
    "SELECT t.atom, 'job ' || jobs.id FROM jobs, json_each(layers) t WHERE ended_at_us = 0"
    " OR t.key < json_array_length(layers) - 1 OR t.atom IN (SELECT id FROM images)",
    "SELECT files, 'job ' || job_id FROM job_tasks WHERE files != ''",
    "SELECT files, 'job ' || job_id FROM job_rank_files",
    "SELECT t.value, 'job ' || job_id FROM attempt_files JOIN job_attempts USING (container_id),"
    " json_each(json_array(files, saved, image_id)) t WHERE t.value != ''",
    "SELECT DISTINCT image_id, 'job ' || job_id FROM job_volumes WHERE is_kept AND NOT is_empty",
    "SELECT image_id, 'job ' || job_id FROM attempt_results JOIN job_attempts USING (container_id)",
    "SELECT blob, 'job ' || job_id FROM job_logs JOIN job_attempts USING (container_id)"
    " WHERE blob NOT NULL",
    "SELECT t.atom, 'snapshot ' || m.id FROM memory_snapshots m, json_tree(snapshot) t"
    " WHERE t.fullkey IN ('$.memory', '$.request.image_id') OR t.path = '$.mounted'",
    f"SELECT image_id, {_OBJECT} || ' (version ' || version || ')' {_VERSIONS}"
    f" WHERE version < {_NEWEST}",
    f"SELECT image_id, {_OBJECT} || ' (version ' || version || ')'"  # noqa: S608
    f" FROM {RETAINED} JOIN objects o ON o.id = volume_id",
)
"""Each gives an image id or a digest, and its holder as people call it; what matters most first.
An image that somebody has deleted is not missed by earlier versions of apps, nor by ended jobs."""


class Holders:
    """Searches the state."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def names(self) -> set[str]:
        """Return the image ids and digests that some object needs."""
        found: set[str] = set()
        async with self._reader.snapshot() as reader:
            for query in _QUERIES:
                async for rows in reader.batches(f"{_with(query)} DISTINCT name FROM held"):
                    found.update(name for (name,) in rows if name.startswith(("im-", "blake3:")))
        return found

    async def of(self, names: Collection[str]) -> dict[str, list[str]]:
        """Return the objects that need each of these image ids and digests.

        The holders of all content would be millions in an old lab, so callers ask for few.
        """
        found = defaultdict(list)
        among = msgspec.json.encode(list(names)).decode()
        async with self._reader.snapshot() as reader:
            for query in _QUERIES if names else ():
                sql = f"{_with(query)} * FROM held WHERE name IN (SELECT value FROM json_each(?))"  # noqa: S608
                async for rows in reader.batches(sql, (among,)):
                    for name, holder in rows:
                        found[name].append(holder)
        return dict(found)


def _with(query: str) -> str:
    return f"WITH held (name, holder) AS ({query}) SELECT"


def is_used(path: Path) -> bool:
    """Whether a state has anything of users, or other hosts; a damaged one counts as used."""
    if not path.exists():
        return False
    tables = {"objects": 0, "apps": 0, "calls": 0, "images": 0, "jobs": 0, "users": 0, "hosts": 1}
    try:
        with closing(sqlite3.connect(f"file:{quote(str(path))}?mode=ro", uri=True)) as db:
            return any(
                db.execute(f"SELECT count(*) FROM {table}").fetchone()[0] > fresh  # noqa: S608
                for table, fresh in tables.items()
            )
    except sqlite3.DatabaseError:
        return True
