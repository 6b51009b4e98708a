"""The schema of a state rises only after a copy was made, whose content is then kept for a week."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from hostd.clock import SystemClock
from hostd.control.storage.holdings import StateRoots
from hostd.errors import VersionMismatchError
from hostd.store import SCHEMA_VERSION, Housekeeper, RecordHost, Store
from hostd.store.files.history_limit import LimitHistory
from hostd.store.files.read_leases import DropExpiredReadLeases, RenewReadLease
from hostd.store.rollback.schema_upgrade import DIRECTORY, SchemaUpgrade
from hostd.store.versions import RaiseSchema, version_of
from tests.releases import LAST, SCHEMAS

OLD, IMAGE, CLOCK = SCHEMAS[LAST], "im-" + "a" * 26, SystemClock()


class DaysLater(SystemClock):
    def __init__(self, days):
        self._ahead_us = round(days * 86_400e6)

    def wall_us(self):
        return super().wall_us() + self._ahead_us


@pytest.fixture
async def new_store(tmp_path):
    store = await Store.open(tmp_path / "state.db", clock=CLOCK, ballast_bytes=0)
    yield store
    await store.close()


@pytest.fixture
async def store(new_store):
    """The state of an earlier release, which refers to one image."""
    await new_store.propose(RaiseSchema(at_us=1, version=OLD))
    await add_host(new_store, "ho-1")
    lease = RenewReadLease(at_us=1, subject="vo-1", name="1", content=IMAGE, expires_at_us=2)
    await new_store.propose(lease)
    return new_store


async def add_host(store, host_id):
    await store.propose(RecordHost(at_us=1, id=host_id, name=host_id, address="", member=host_id))


async def start(store, data_dir):
    upgrade = SchemaUpgrade(store, data_dir, "ho-1", CLOCK)
    await upgrade.begin()
    return upgrade


async def is_kept_after_its_deletion(store):
    await store.propose(DropExpiredReadLeases(at_us=3))
    return IMAGE in (await StateRoots(store, CLOCK).needed()).images


async def test_the_copy_has_the_earlier_schema_and_only_root_reads_it(store, tmp_path):
    await start(store, tmp_path)
    (path,) = (Path(each.path) for each in await store.rollback.all())
    with closing(sqlite3.connect(path)) as db:
        assert (version_of(db), store.schema) == (OLD, SCHEMA_VERSION)
    assert [each.stat().st_mode & 0o777 for each in (path, path.parent)] == [0o600, 0o700]


async def test_a_new_lab_makes_no_copy(new_store, tmp_path):
    await (await start(new_store, tmp_path)).raise_schema()
    assert new_store.schema == SCHEMA_VERSION
    assert not (tmp_path / DIRECTORY).exists()


@pytest.mark.parametrize(("days", "is_kept"), [(6.9, True), (7.1, False)])
async def test_its_content_is_kept_for_a_week(store, tmp_path, days, is_kept):
    await start(store, tmp_path)
    await Housekeeper(store, DaysLater(days)).sweep()
    await (await start(store, tmp_path)).record_copies()
    assert await is_kept_after_its_deletion(store) == is_kept


async def test_deleting_the_copy_releases_its_content(store, tmp_path):
    await start(store, tmp_path)
    next((tmp_path / DIRECTORY).iterdir()).unlink()
    await (await start(store, tmp_path)).record_copies()
    assert not await is_kept_after_its_deletion(store)


async def test_the_next_daemon_records_a_copy_that_a_crash_has_left(store, tmp_path):
    await add_host(store, "ho-2")
    await (await start(store, tmp_path)).raise_schema()
    assert not await is_kept_after_its_deletion(store)
    await (await start(store, tmp_path)).record_copies()
    assert await is_kept_after_its_deletion(store)


async def test_nothing_newer_enters_a_state_that_cannot_be_copied(store, tmp_path):
    (tmp_path / DIRECTORY).touch()
    upgrade = await start(store, tmp_path)
    assert DIRECTORY in upgrade.problem
    assert store.schema == OLD
    with pytest.raises(VersionMismatchError):
        await store.propose(LimitHistory(at_us=1, volume_id="vo-1", version=1))
