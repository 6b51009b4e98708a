"""A state is copied before its migration, and the content of that copy is then kept for a week."""

import fcntl
import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest

from hostd.clock import SystemClock
from hostd.control.storage.holdings import StateRoots
from hostd.errors import StorageFullError
from hostd.migrations import state as steps
from hostd.store import SCHEMA_VERSION, Housekeeper, Store
from hostd.store.files.read_leases import DropExpiredReadLeases
from hostd.store.rollback import trial
from hostd.store.rollback.copies import DIRECTORY, RollbackCopies, make_rollback_copy
from hostd.store.schema import version_of
from tests.releases import LAST, SCHEMAS, unpack_release

OLD, IMAGE, CLOCK = SCHEMAS[LAST], "im-" + "a" * 26, SystemClock()
WRITE_STATE = f"""
import asyncio, pathlib, sys
from hostd.clock import SystemClock
from hostd.store import Store
from hostd.store.files.read_leases import RenewReadLease
from hostd.store.versions import RaiseSchema

async def main():
    store = await Store.open(pathlib.Path(sys.argv[1]), clock=SystemClock(), ballast_bytes=0)
    await store.propose(RaiseSchema(at_us=1, version={OLD}))
    lease = RenewReadLease(at_us=1, subject="vo-1", name="1", content="{IMAGE}", expires_at_us=2)
    await store.propose(lease)
    await store.close()

asyncio.run(main())
"""


class DaysLater(SystemClock):
    def __init__(self, days):
        self._ahead_us = round(days * 86_400e6)

    def wall_us(self):
        return super().wall_us() + self._ahead_us


@pytest.fixture(scope="module")
def old_state(tmp_path_factory):
    """The state of the last release, which refers to one image."""
    source = unpack_release(LAST, tmp_path_factory.mktemp("release"), "hostd")
    command = [sys.executable, "-c", WRITE_STATE, source / "state.db"]
    subprocess.run(command, cwd=source, env={**os.environ, "PYTHONPATH": str(source)}, check=True)
    return source / "state.db"


@pytest.fixture
def data(old_state, tmp_path):
    shutil.copy(old_state, tmp_path)
    return tmp_path


@asynccontextmanager
async def started(data_dir):
    make_rollback_copy(data_dir)
    store = await Store.open(data_dir / "state.db", clock=CLOCK, ballast_bytes=0)
    try:
        yield store
    finally:
        await store.close()


async def record(store, data_dir):
    await RollbackCopies(store, data_dir, "ho-1", CLOCK).record()


async def is_kept_after_its_deletion(store):
    await store.propose(DropExpiredReadLeases(at_us=3))
    return IMAGE in (await StateRoots(store, CLOCK).needed()).images


def schema_of(path):
    with closing(sqlite3.connect(path)) as db:
        return version_of(db)


async def test_the_copy_has_the_earlier_schema_and_only_root_reads_it(data):
    async with started(data) as store:
        await record(store, data)
        (path,) = (Path(each.path) for each in await store.rollback.all())
    assert (schema_of(path), schema_of(data / "state.db")) == (OLD, SCHEMA_VERSION)
    assert [each.stat().st_mode & 0o777 for each in (path, path.parent)] == [0o600, 0o700]


async def test_a_new_lab_makes_no_copy(tmp_path):
    for _ in range(2):
        async with started(tmp_path) as store:
            await store.propose(DropExpiredReadLeases(at_us=3))
    assert not (tmp_path / DIRECTORY).exists()


@pytest.mark.parametrize(("days", "is_kept"), [(6.9, True), (7.1, False)])
async def test_its_content_is_kept_for_a_week(data, days, is_kept):
    async with started(data) as store:
        await record(store, data)
        await Housekeeper(store, DaysLater(days)).sweep()
        await record(store, data)
        assert await is_kept_after_its_deletion(store) == is_kept


async def test_deleting_the_copy_releases_its_content(data):
    async with started(data) as store:
        await record(store, data)
        next((data / DIRECTORY).iterdir()).unlink()
        await record(store, data)
        assert not await is_kept_after_its_deletion(store)


async def test_the_next_daemon_records_a_copy_that_a_crash_has_left(data):
    async with started(data) as store:
        assert not await is_kept_after_its_deletion(store)
    async with started(data) as store:
        await record(store, data)
        assert await is_kept_after_its_deletion(store)


async def test_a_state_that_cannot_be_copied_is_not_migrated(data, monkeypatch):
    usage = shutil.disk_usage(data)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=4_096))
    with pytest.raises(StorageFullError, match="MiB free"):
        async with started(data):
            pass
    assert schema_of(data / "state.db") == OLD


def test_a_trial_leaves_the_state_as_it_is_and_nothing_behind(data):
    before = (data / "state.db").read_bytes()
    assert trial.main(data, LAST) == 0
    assert (data / "state.db").read_bytes() == before
    assert not list((data / DIRECTORY).iterdir())


def test_a_failed_trial_names_its_cause(data, monkeypatch, capsys):
    monkeypatch.setitem(steps.STEPS, SCHEMA_VERSION, lambda db: db.execute("DROP TABLE missing"))
    assert trial.main(data, LAST) == 1
    assert "no such table: missing" in capsys.readouterr().err


def test_only_a_running_daemon_must_be_of_the_last_release(data, capsys):
    with (data / "lock").open("w") as lock:
        assert trial.main(data, "0.6.0") == 0
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert trial.main(data, LAST) == 0
        assert trial.main(data, "0.6.0") == 1
    assert f"upgrade to {LAST} first" in capsys.readouterr().err
