"""A store whose added disk dies, hangs or stalls while it is in use."""

import asyncio
import os
import subprocess
import threading

import pytest

from hostd.fs import CAS, Fetcher
from hostd.fs.batch import Batch
from hostd.fs.disks import disk_calls, disk_set
from hostd.fs.disks.roster import attach
from hostd.fs.fetching.away import HolderAwayError
from hostd.model.health import Condition
from tests.support.slow_disks import break_disk, hung_mount

pytestmark = pytest.mark.root
OLD = b"on the added disk"


@pytest.fixture
def added(tmp_path):
    place, image = tmp_path / "added", tmp_path / "image"
    place.mkdir()
    subprocess.run(["mkfs.ext4", "-q", image, "64M"], check=True, timeout=60)
    subprocess.run(["mount", "-o", "loop", image, place], check=True, timeout=60)
    yield place
    subprocess.run(["umount", "-l", place], check=True, timeout=60)


@pytest.fixture
def cas(tmp_path, added):
    attach(tmp_path / "cas", [added])
    cas = CAS(tmp_path / "cas")
    cas.disks.others[0].withheld_bytes = -(1 << 60)  # It seems to have the most room.
    assert cas.path(cas.put_bytes(OLD, sync=False)).is_relative_to(added)
    yield cas
    cas.close()


def save_many(cas):
    """Store so many blobs together that whole disks are synced. Return where they lie."""
    with Batch(cas, move=False) as batch:
        names = [batch.add_bytes(os.urandom(100)) for _ in range(40)]
        batch.commit()
    return cas.disks.holders(names)


def test_a_dead_disk_gets_no_blobs_and_its_own_are_stored_again(cas, added):
    break_disk(added)
    assert save_many(cas) == {cas.disks.home}
    assert cas.read(cas.put_bytes(OLD)) == OLD


async def test_a_hung_disk_blocks_nothing_and_its_blobs_are_away(cas, added, monkeypatch):
    old = cas.put_bytes(OLD)
    fetcher = Fetcher(cas, [], 60)
    with hung_mount(added), monkeypatch.context() as patch:
        patch.setattr(disk_calls, "LOOP_WAIT_S", 0.2)
        with pytest.raises(HolderAwayError, match=f"disk {added} does not answer"):
            await fetcher.fetch(old)
        assert save_many(cas) == {cas.disks.home}
    await fetcher.fetch_late(old)
    assert cas.read(old) == OLD


async def test_the_loop_goes_on_while_a_hung_disk_is_asked(cas, added):
    old = cas.put_bytes(OLD)
    with hung_mount(added):
        asking = asyncio.gather(cas.disks.has(old), cas.disks.readable())
        await asyncio.sleep(0.1)
        assert not asking.done()
    await asking
    assert await cas.disks.has(old)


async def test_a_stalled_disk_delays_only_the_syncs_that_need_it(cas, added, monkeypatch):
    is_over = threading.Event()
    monkeypatch.setattr(disk_set, "syncfs", lambda _: is_over.wait(60))
    cas.disks.conditions = lambda: [Condition(part="added_disk", path=str(added), since_us=1)]
    syncing = asyncio.ensure_future(asyncio.to_thread(cas.sync))
    assert await asyncio.to_thread(save_many, cas) == {cas.disks.home}
    await asyncio.wait([syncing], timeout=2 * disk_set.HEALTH_EVERY_S)
    assert not syncing.done()
    is_over.set()
    await syncing
    cas.disks.conditions = tuple
    assert await asyncio.to_thread(save_many, cas) == {cas.disks.others[0]}
