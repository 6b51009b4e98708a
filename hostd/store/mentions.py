"""Which blobs and images the state names, anywhere: what a garbage collection must keep.

Every text of every table is searched for digests and image ids, apart from a few columns. A domain
that is added later is so kept from losing content without having to say what it refers to; a name
that stands there by chance costs some disk space. Two tables are only caches and are told apart:
build steps (``layers``), and uploads, which count for some days.

An image id in a user's own text, as in the job name ``sim-<hash>``, is only a guess. It keeps the
image if there is one, but nothing may wait for that image.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from hostd.ids import Digest, ImageId
from hostd.store.files.retired_versions import RETAINED
from hostd.store.reading import Reader
from hostd.store.work.job_expiry import JOB_TABLES, OLD_JOBS

_APART: Final = (
    "layers",
    "image_owners",
    "uploads",
    "traces",
    "log",
    "answers",
    "backups",
    "job_volumes",
    "version_readers",
    "ended_job_names",
    "ended_jobs_by_name",
    "expired_job_images",
    "retired_versions",
    "rollback_content",
    "volume_writers",
)
"""Caches and summaries; and the log, kept answers, reports of backups and the versions that jobs
have read, which name what is long gone. The content of a rollback copy belongs to no object, and in
no backup. A fenced writer whose version is gone yields to all that it has not seen."""
WHEEL_KEYS: Final = "wheel-"
"""Begins the keys of ``layers`` that are entries of the wheel store; they count for some days."""
_PREFIXES: Final = ("blake3:", "sha256:", "im-")
_NAME = re.compile(r"(?:blake3|sha256):[0-9a-f]{64}|im-[0-9a-z]{26}")
_ID_COLUMNS: Final = ("id", "image_id", "layers", "files", "saved")
"""In columns of these names, hostd itself refers to images. A new such column must be listed."""
_WITHOUT_CONTENT: Final = (
    *("container_id", "job_id", "call_id", "app_id", "function_id", "host_id"),
    *("outcome", "stop", "counts", "gpus", "dependency"),
)
"""Columns of these names hold only ids of work and hostd's own words. An old lab has millions of
such values, so they are not searched."""
_RECORD_COLUMNS: Final = (
    "attempt_orders.needs",
    "deleted_volumes.versions",
    "guest_grants.content",
    "memory_snapshots.snapshot",
    "read_leases.content",
    "workspaces.request",
)
"""These columns have such references in records that also hold users' texts."""
_USERS_FIELDS: Final = ("name", "owner", "environment", "env", "args", "command", "tags", "labels")


@dataclass(frozen=True, slots=True)
class Mentioned:
    """Names found in the state."""

    images: frozenset[ImageId]
    blobs: frozenset[Digest]
    cached_images: frozenset[ImageId]
    """Results of build steps: worth keeping where they are, not worth fetching."""
    guessed_images: frozenset[ImageId] = frozenset()
    """Those of ``images`` that stand only in users' texts, and may never have existed."""


class Mentions:
    """Searches the state."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(
        self,
        *,
        uploads_since_us: int | None,
        wheels_since_us: int | None = None,
        with_retained: bool = True,
    ) -> Mentioned:
        """Every digest and image id.

        Args:
            uploads_since_us: older uploads are left out, unless something names their SHA-256.
                With None, all count as older.
            wheels_since_us: wheels that no step has used since are left out; None: all are.
            with_retained: include the versions of volumes that stay only while there is room.
        """
        # A name that moves from a later table to an earlier one during the search would be missed.
        async with self._reader.snapshot() as reader:
            return await Mentions(reader)._all(uploads_since_us, wheels_since_us, with_retained)

    async def _all(
        self, uploads_since_us: int | None, wheels_since_us: int | None, with_retained: bool
    ) -> Mentioned:
        names: set[str] = set()
        referenced: set[str] = set()
        expired = {row[0] for row in await self._reader.rows("SELECT * FROM expired_job_images")}
        for table in set(await self._tables()).difference(_APART):
            async for column, rows in self._values_in(table):
                # Megabytes, during which a leader on the loop would lose its place.
                found = await asyncio.to_thread(_names_of, rows)
                if table in JOB_TABLES:
                    found -= expired
                names |= found
                if column in _ID_COLUMNS:
                    referenced |= found
                elif f"{table}.{column}" in _RECORD_COLUMNS:
                    referenced |= await asyncio.to_thread(_references_of, rows)
        kept = "SELECT DISTINCT image_id FROM job_volumes WHERE is_kept AND NOT is_empty"
        referenced.update(row[0] for row in await self._reader.rows(kept))
        if with_retained:
            retained = await self._reader.rows(f"SELECT DISTINCT image_id FROM {RETAINED}")  # noqa: S608
            referenced.update(row[0] for row in retained)
        names |= referenced
        uploads = await self._reader.rows(
            "SELECT digest FROM uploads WHERE sha256 IN (SELECT value FROM json_each(?))",
            (json.dumps([name for name in names if name.startswith("sha256:")]),),
        )
        if uploads_since_us is not None:
            recent = "SELECT digest FROM uploads WHERE at_us >= ?"
            uploads += await self._reader.rows(recent, (uploads_since_us,))
        await asyncio.to_thread(names.update, (row[0] for row in uploads))
        images = frozenset(ImageId(name) for name in names if name.startswith("im-"))
        return Mentioned(
            images=images,
            guessed_images=images - referenced,
            blobs=frozenset(Digest(name) for name in names if name.startswith("blake3:")),
            cached_images=await self.build_steps(wheels_since_us),
        )

    async def build_steps(self, wheels_since_us: int | None) -> frozenset[ImageId]:
        """Return ``Mentioned.cached_images`` alone."""
        layers = await self._reader.rows(
            "SELECT DISTINCT image_id FROM layers WHERE key NOT LIKE ? OR at_us >= ?",
            (f"{WHEEL_KEYS}%", wheels_since_us),
        )
        return frozenset(ImageId(row[0]) for row in layers)

    async def uploaded_since(self, digests: Sequence[str], since_us: int) -> set[str]:
        """Return those of the blobs that a client has uploaded since a time."""
        rows = await self._reader.rows(
            "SELECT digest FROM uploads"
            " WHERE digest IN (SELECT value FROM json_each(?)) AND at_us >= ?",
            (json.dumps(digests), since_us),
        )
        return {row[0] for row in rows}

    async def images_in_use(self, jobs_since_us: int = 0) -> set[ImageId]:
        """The images that anything names, apart from the list of images and the caches.

        Args:
            jobs_since_us: jobs that have ended before this time count only if they are kept.
        """
        names: set[str] = set()
        old_jobs = OLD_JOBS.replace("?1", f"{jobs_since_us:d}")
        async with self._reader.snapshot() as reader:
            search = Mentions(reader)
            for table in set(await search._tables()).difference(_APART, ["images"]):
                only = f"{JOB_TABLES[table]} NOT IN ({old_jobs})" if table in JOB_TABLES else "1"
                async for _, rows in search._values_in(table, only):
                    names |= await asyncio.to_thread(_names_of, rows)
        return {ImageId(name) for name in names if name.startswith("im-")}

    async def _tables(self) -> list[str]:
        rows = await self._reader.rows(
            "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite_%'"
        )
        return [row[0] for row in rows]

    async def _values_in(
        self, table: str, only: str = "1"
    ) -> AsyncIterator[tuple[str, Sequence[Sequence[Any]]]]:
        """Yield a table's columns with batches of values that may have a name. ``only`` filters."""
        columns = await self._reader.rows(
            "SELECT name FROM pragma_table_info(?) WHERE type NOT IN ('INTEGER', 'REAL')", (table,)
        )
        for (column,) in columns:
            if column in _WITHOUT_CONTENT:
                continue
            # Names of tables and columns are the schema's own.
            value = f'CAST("{column}" AS BLOB)'
            # LIKE would stop at the first NUL byte, and a pickle has some in its header.
            has_name = " OR ".join(f"instr({value}, CAST('{each}' AS BLOB))" for each in _PREFIXES)
            sql = f'SELECT DISTINCT {value} FROM "{table}" WHERE ({has_name}) AND {only}'  # noqa: S608
            async for rows in self._reader.batches(sql):
                yield column, rows


def _names_of(rows: Sequence[Sequence[Any]]) -> set[str]:
    # Pickles are no UTF-8.
    return {name for (value,) in rows for name in _NAME.findall(value.decode("latin-1"))}


def _references_of(rows: Sequence[Sequence[Any]]) -> set[str]:
    """Return the names that records have as whole values, outside the fields that users fill."""
    found: set[str] = set()
    for row in rows:
        try:
            found.update(_references_in(json.loads(row[0])))
        except ValueError, RecursionError:  # What is not understood counts, which loses nothing.
            found |= _names_of([row])
    return found


def _references_in(value: object) -> Iterator[str]:
    if isinstance(value, dict):
        for key, item in value.items():
            if key not in _USERS_FIELDS:
                yield from _references_in([key, item])
    elif isinstance(value, list):
        for item in value:
            yield from _references_in(item)
    elif isinstance(value, str) and _NAME.fullmatch(value):
        yield value
