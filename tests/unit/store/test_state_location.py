"""The state on a disk of its own."""

import shutil

import pytest

from hostd.clock import SystemClock
from hostd.errors import ConfigError
from hostd.store import RecordLayer, Store, recovery, snapshot
from hostd.store.location import place_state, state_path


async def opened(data):
    return await Store.open(state_path(data), clock=SystemClock(), ballast_bytes=0)


async def layer(data):
    store = await opened(data)
    try:
        return await store.images.layer("key")
    finally:
        await store.close()


@pytest.fixture
async def data(tmp_path):
    """The data directory of a killed daemon, whose last change is only in the write-ahead log."""
    store = await opened(tmp_path / "running")
    await store.propose(RecordLayer(at_us=1, key="key", image_id="kept"))
    shutil.copytree(tmp_path / "running", tmp_path / "data")
    await store.close()
    shutil.rmtree(tmp_path / "running")
    for disk in ("ssd", "nvme"):
        (tmp_path / disk).mkdir()
    return tmp_path / "data"


async def test_state_follows_the_setting_and_leaves_no_copy(data, tmp_path):
    for disk in ("ssd", "ssd", "nvme", "", "ssd"):
        place_state(data, disk and str(tmp_path / disk))
        wanted = tmp_path / disk / "hostd-state" if disk else data
        assert list(tmp_path.rglob("state.db")) == [wanted / "state.db"]
        assert await layer(data) == "kept"


@pytest.mark.parametrize("setting", ["ssd", ""])
async def test_unmounted_disk_is_not_taken_for_a_new_lab(data, tmp_path, setting):
    place_state(data, str(tmp_path / "ssd"))
    (tmp_path / "ssd/hostd-state").rename(tmp_path / "away")
    with pytest.raises(ConfigError, match="which is missing"):
        place_state(data, setting and str(tmp_path / setting))


@pytest.mark.parametrize(
    ("disk", "text"), [("typo", "cannot move"), ("ssd", "has a state already")]
)
async def test_unusable_directory_changes_nothing(data, tmp_path, disk, text):
    foreign = tmp_path / "ssd/hostd-state/state.db"
    foreign.parent.mkdir()
    foreign.write_text("foreign")
    with pytest.raises(ConfigError, match=text):
        place_state(data, str(tmp_path / disk))
    assert await layer(data) == "kept"
    assert foreign.read_text() == "foreign"


async def test_staged_backup_replaces_the_moved_state(data, tmp_path):
    place_state(data, str(tmp_path / "ssd"))
    store = await opened(data)
    snapshot.copy_state(state_path(data), data / f"state.db.{recovery.STAGED}")
    await store.propose(RecordLayer(at_us=2, key="key", image_id="later"))
    await store.close()
    recovery.restore_staged(data / "state.db")
    assert await layer(data) == "kept"
