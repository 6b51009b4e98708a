"""Raises the schema of the state, after making a copy that the earlier release can restore.

The new release does all of this, so it does not matter what has installed it. The order is:

1. A daemon that opens an older state holds its schema: it proposes no newer command or field.
2. Once all hosts know the newer schema, the leader copies the state and syncs the copy.
3. The leader raises the schema, which ends the hold on every host.
4. The host with the copy records the content that the copy refers to. It repeats this step after a
   restart, and the grace period of garbage covers the time in between.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Final

from hostd.clock import Clock, scaled
from hostd.errors import Error, StorageFullError
from hostd.ids import HostId, is_guest
from hostd.log import get_logger
from hostd.model.upgrades import RollbackCopy
from hostd.store import snapshot
from hostd.store.location import state_path, sync_path
from hostd.store.mentions import Mentions
from hostd.store.reading import Reader
from hostd.store.rollback.records import SCHEMA, KeepRollbackContent, ReleaseRollbackContent
from hostd.store.schema import SCHEMA_VERSION
from hostd.store.store import Store
from hostd.store.versions import RaiseSchema, version_of

log = get_logger(__name__)

DIRECTORY: Final = "before-upgrade"
KEPT_US: Final = 7 * 86_400 * 1_000_000
RETRY_US: Final = int(scaled(10.0) * 1e6)
"""A step that has failed is repeated after this time, and the files are looked at as often."""
NAMES_AT_ONCE: Final = 10_000
"""A command with so many digests has less than 1 MB."""


class SchemaUpgrade:
    """One host's part in raising the schema. Use it from one task at a time."""

    def __init__(self, store: Store, data_dir: Path, host_id: HostId, clock: Clock) -> None:
        self._store = store
        self._data_dir = data_dir
        self._host_id = host_id
        self._clock = clock
        self._raise_at_us = self._record_at_us = 0
        self._recorded: set[str] = set()
        self.problem = ""
        """Why the state could not be copied at the last attempt."""

    async def begin(self) -> None:
        """Hold the schema of an older state. A lab's only host raises it at once."""
        store = self._store
        if store.schema == SCHEMA_VERSION or not await store.hosts.all(removed=True):
            return  # Without any host, the state is new, and there is nothing to go back to.
        store.is_schema_held = True
        hosts = {row.id for row in await store.hosts.all() if not is_guest(row.id)}
        if store.cluster.is_leader and hosts <= {self._host_id}:
            await self.raise_schema()
            await self.record_copies()

    async def raise_schema(self) -> None:
        """Raise the schema if all hosts know a newer one. Only the leader calls this."""
        store, version = self._store, self._store.common_schema()
        if version <= store.schema or self._clock.monotonic_us() < self._raise_at_us:
            return
        if store.is_schema_held:
            self._raise_at_us = self._clock.monotonic_us() + RETRY_US
            if not await self._try_copy() or store.common_schema() < version:
                return
        try:
            await store.propose(RaiseSchema(at_us=self._clock.wall_us(), version=version))
        except Error as error:  # The disk is full or the majority lost, so a later call repeats it.
            log.debug("the state keeps its schema for now", error=str(error))
        self._record_at_us = 0

    async def _try_copy(self) -> bool:
        try:
            await self._store.barrier()  # A new leader may not have applied all changes yet.
            await asyncio.to_thread(self._copy, self._store.schema)
        except (Error, OSError, sqlite3.Error) as error:
            if not self.problem:
                log.warning("the schema stays until the state can be copied", why=str(error))
            self.problem = f"the schema stays until the state can be copied: {error}"
            return False
        self.problem = ""
        return True

    def _path_of(self, schema: int) -> Path:
        """A restore or a join changes the member id, so no state claims another's copy."""
        return self._data_dir / DIRECTORY / f"schema-{schema}-{self._store.identity}.db"

    def _copy(self, schema: int) -> None:
        source, target = state_path(self._data_dir), self._path_of(schema)
        target.parent.mkdir(0o700, exist_ok=True)
        unfinished = target.with_name("unfinished")
        unfinished.unlink(missing_ok=True)
        needed_bytes = 2 * source.stat().st_size  # The copy must not take the last free bytes.
        if shutil.disk_usage(target.parent).free < needed_bytes:
            raise StorageFullError(f"{target.parent} needs {needed_bytes // 2**20 + 1} MiB free")
        try:
            snapshot.copy_state(source, unfinished)
            with closing(sqlite3.connect(unfinished)) as db:
                if version_of(db) != schema or schema == SCHEMA_VERSION:
                    return  # An earlier proposal has raised it after all, and has its own copy.
            sync_path(unfinished)
            unfinished.replace(target)
        finally:
            unfinished.unlink(missing_ok=True)
        for older in target.parent.glob("schema-*.db"):
            if older.stat().st_mtime < target.stat().st_mtime - KEPT_US / 1e6:
                older.unlink()
        sync_path(target.parent)
        sync_path(self._data_dir)
        log.info("the state was copied before its schema rises", path=str(target))

    async def record_copies(self) -> None:
        """Have the content of this host's copies kept, and release that of deleted ones."""
        store, now_us = self._store, self._clock.monotonic_us()
        if store.schema < SCHEMA or not store.cluster.leader or now_us < self._record_at_us:
            return
        self._record_at_us = now_us + RETRY_US
        try:
            on_disk = await asyncio.to_thread(self._copies_on_disk)
            for copy in await store.rollback.all():
                if copy.why_released:
                    self._recorded.add(copy.path)
                elif copy.host_id == self._host_id and copy.path not in on_disk:
                    at_us, why = self._clock.wall_us(), "its file was deleted"
                    await store.propose(
                        ReleaseRollbackContent(at_us=at_us, path=copy.path, why=why)
                    )
            for path, own in on_disk.items():
                if path not in self._recorded and own is not None:
                    await self._record(own)
                    self._recorded.add(path)
        except (Error, OSError, sqlite3.Error) as error:
            log.warning("the rollback copy is not recorded yet", why=str(error))

    def _copies_on_disk(self) -> dict[str, RollbackCopy | None]:
        """Return the files by path. Those of this state's earlier schemas have a record."""
        paths = (self._data_dir / DIRECTORY).glob("schema-*.db")
        found: dict[str, RollbackCopy | None] = dict.fromkeys(map(str, paths))
        for schema in range(self._store.schema):
            if (path := str(self._path_of(schema))) in found:
                made_at_us = os.stat(path).st_mtime_ns // 1000
                found[path] = RollbackCopy(
                    path=path,
                    host_id=self._host_id,
                    schema=schema,
                    made_at_us=made_at_us,
                    kept_until_us=made_at_us + KEPT_US,
                )
        return found

    async def _record(self, copy: RollbackCopy) -> None:
        reader = await Reader.open(Path(copy.path))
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
