"""Makes the copy of the state that the earlier release can restore, and has its content kept.

The new release does all of this, so it does not matter what has installed it. The order is:

1. Before a daemon migrates its state, it copies the state and syncs the copy.
2. The first leader records its own copy, with the content that the copy refers to. It repeats this
   step after a restart, and the grace period of garbage covers the time in between.
"""

from __future__ import annotations

import asyncio
import shutil
import sqlite3
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Final
from urllib.parse import quote

from hostd.clock import Clock, scaled
from hostd.errors import Error, StorageFullError, is_disk_full
from hostd.ids import HostId
from hostd.log import get_logger
from hostd.model.upgrades import RollbackCopy
from hostd.store import snapshot
from hostd.store.location import state_path, sync_path
from hostd.store.mentions import Mentions
from hostd.store.reading import Reader
from hostd.store.rollback.records import KeepRollbackContent, ReleaseRollbackContent
from hostd.store.schema import SCHEMA_VERSION, version_of
from hostd.store.store import Store

log = get_logger(__name__)

DIRECTORY: Final = "before-upgrade"
SCRATCH: Final = "scratch-"
"""The names of the temporary directories in ``DIRECTORY`` begin with this."""
KEPT_US: Final = 7 * 86_400 * 1_000_000
RETRY_S: Final = scaled(10.0)
"""A step that has failed is repeated after this time, and the files are looked at as often."""
NAMES_AT_ONCE: Final = 10_000
"""A command with so many digests has less than 1 MB."""


def unmigrated(data_dir: Path) -> tuple[int, str] | None:
    """Return the schema and the member id of a state that has content and needs a migration.

    Raises:
        sqlite3.DatabaseError: the state is damaged.
    """
    path = state_path(data_dir)
    if not path.exists():
        return None
    with closing(sqlite3.connect(f"file:{quote(str(path))}?mode=ro", uri=True)) as db:
        if not 0 < (schema := version_of(db)) < SCHEMA_VERSION:
            return None
        row = db.execute("SELECT identity FROM meta WHERE applied > 0").fetchone()
    return None if row is None else (schema, row[0])


def scratch_for_copy(data_dir: Path) -> tempfile.TemporaryDirectory[str]:
    """Return a temporary directory with room for a copy of the state and for its migration.

    Raises:
        StorageFullError: the disk has too little room.
    """
    needed_bytes = 3 * state_path(data_dir).stat().st_size
    if shutil.disk_usage(data_dir).free < needed_bytes:
        raise _no_room(data_dir, needed_bytes)
    (data_dir / DIRECTORY).mkdir(0o700, exist_ok=True)
    return tempfile.TemporaryDirectory(dir=data_dir / DIRECTORY, prefix=SCRATCH)


def _no_room(data_dir: Path, needed_bytes: int) -> StorageFullError:
    return StorageFullError(
        f"{data_dir} needs {needed_bytes // 2**20 + 1} MiB free to copy the state and migrate it",
        hint="free that space and try again; the state has not been changed",
    )


def make_rollback_copy(data_dir: Path) -> None:
    """Copy a state that is about to be migrated. Call this before the store is opened.

    Raises:
        StorageFullError: there is no room for the copy.
    """
    for left in (data_dir / DIRECTORY).glob(f"{SCRATCH}*"):  # A killed process has left these.
        shutil.rmtree(left, ignore_errors=True)
    try:
        if (found := unmigrated(data_dir)) is None:
            return
    except sqlite3.OperationalError as error:
        raise StorageFullError(
            f"the state cannot be opened: {error}", hint="free space in data_dir"
        ) from error
    except sqlite3.DatabaseError:
        return  # A restore is about to replace the damaged state, or the store says what is wrong.
    source, target = state_path(data_dir), _path_of(data_dir, *found)
    try:
        with scratch_for_copy(data_dir) as scratch:
            snapshot.copy_state(source, unfinished := Path(scratch, "state.db"))
            sync_path(unfinished)
            unfinished.replace(target)
    except OSError as error:
        if not is_disk_full(error):
            raise
        raise _no_room(data_dir, 3 * source.stat().st_size) from error
    for older in target.parent.glob("schema-*.db"):
        if older.stat().st_mtime < target.stat().st_mtime - KEPT_US / 1e6:
            older.unlink()
    sync_path(target.parent)
    sync_path(data_dir)
    log.info("the state was copied before its migration", path=str(target))


def _path_of(data_dir: Path, schema: int, member: str) -> Path:
    """A restore or a join changes the member id, so no state claims another's copy."""
    return data_dir / DIRECTORY / f"schema-{schema}-{member}.db"


class RollbackCopies:
    """Keeps the state's records in step with the copies on this host."""

    def __init__(self, store: Store, data_dir: Path, host_id: HostId, clock: Clock) -> None:
        self._store = store
        self._data_dir = data_dir
        self._host_id = host_id
        self._clock = clock
        self._recorded: set[str] = set()

    async def run(self) -> None:
        """Record the copies whenever the leader changes, and at intervals, until cancelled."""
        while True:
            leader = self._store.cluster.leader
            if leader:
                await self.record()
            await self._wait_for_other_leader(leader)

    async def _wait_for_other_leader(self, leader: str) -> None:
        try:
            async with asyncio.timeout(RETRY_S):
                async for view in self._store.watch():
                    if view.leader != leader:
                        return
        except TimeoutError:
            return

    async def record(self) -> None:
        """Have the content of this host's copy kept, and release that of deleted ones."""
        try:
            await self._record_all()
        except (Error, OSError, sqlite3.Error) as error:
            log.warning("the rollback copy is not recorded yet", why=str(error))

    async def _record_all(self) -> None:
        store = self._store
        on_disk, own = await asyncio.to_thread(self._copies_on_disk)
        if any(copy.path not in self._recorded for copy in own):
            await store.barrier()  # Another host may just have recorded its copy.
        records = await store.rollback.all()
        for copy in records:
            is_kept_here = copy.host_id == self._host_id and not copy.why_released
            if is_kept_here and copy.path not in on_disk:
                at_us, why = self._clock.wall_us(), "its file was deleted"
                await store.propose(ReleaseRollbackContent(at_us=at_us, path=copy.path, why=why))
        for copy in (each for each in own if each.path not in self._recorded):
            namesakes = [each for each in records if each.schema >= copy.schema]
            # A daemon that was killed may have recorded only a part of the content.
            is_begun = any(each.path == copy.path and not each.why_released for each in namesakes)
            if is_begun or (store.cluster.is_leader and not namesakes):
                await self._record(copy)
            elif not namesakes:
                continue
            self._recorded.add(copy.path)

    def _copies_on_disk(self) -> tuple[set[str], list[RollbackCopy]]:
        """Return the paths of all copies, and the copies that were made of this very state."""
        paths = {str(each) for each in (self._data_dir / DIRECTORY).glob("schema-*.db")}
        own = []
        for schema in reversed(range(SCHEMA_VERSION)):
            if str(path := _path_of(self._data_dir, schema, self._store.identity)) in paths:
                made_at_us = path.stat().st_mtime_ns // 1000
                own.append(
                    RollbackCopy(
                        path=str(path),
                        host_id=self._host_id,
                        schema=schema,
                        made_at_us=made_at_us,
                        kept_until_us=made_at_us + KEPT_US,
                    )
                )
        return paths, own

    async def _record(self, copy: RollbackCopy) -> None:
        # Today's queries read only today's tables, and the copy itself must keep its schema.
        with scratch_for_copy(self._data_dir) as scratch:
            migrated = Path(scratch, "state.db")
            await asyncio.to_thread(shutil.copyfile, copy.path, migrated)
            await asyncio.to_thread(snapshot.prepare_for_reading, migrated)
            reader = await Reader.open(migrated)
            try:
                found = await Mentions(reader).all(uploads_since_us=None)
            finally:
                await reader.close()
        names = (*found.images, *found.blobs)
        for start in range(0, max(len(names), 1), NAMES_AT_ONCE):
            batch = names[start : start + NAMES_AT_ONCE]
            await self._store.propose(
                KeepRollbackContent(at_us=self._clock.wall_us(), copy=copy, names=batch)
            )
