"""No cache of builds comes back from a power cut with files that lack their content."""

import asyncio
import contextlib
import os
import subprocess

import pytest

from hostd.build import caches
from hostd.build.caches import Caches
from hostd.clock import SystemClock
from hostd.fs.durable import sync_directory
from tests.integration.build.workshop import wait_until
from tests.support.disks import ext4_disk

pytestmark = pytest.mark.anyio
WHEEL = os.urandom(20_000)


@pytest.fixture
def disk(tmp_path):
    with ext4_disk(tmp_path / "disk", 32) as place:
        yield place


def write_wheel(cache):
    """Write as uv does, and let the journal take the name, which it does before the content."""
    (cache / "wheel").write_bytes(WHEEL)
    sync_directory(str(cache))


@contextlib.contextmanager
def after_power_cut(disk):
    """Yield the directory of the caches with only what has reached the disk."""
    again = disk.with_name("again")
    again.mkdir()
    subprocess.run(["cp", disk.with_suffix(".disk"), again.with_suffix(".disk")], check=True)
    with ext4_disk(again, 32):
        yield again / "caches"


async def wheels_of_next_daemon(root):
    restarted = Caches(root)
    restarted.sweep(SystemClock())
    async with restarted.use("uv") as cache:
        return [path.read_bytes() for path in cache.iterdir()]


async def test_a_cache_that_a_step_was_writing_begins_empty(disk):
    async with Caches(disk / "caches").use("uv") as cache:
        write_wheel(cache)
        with after_power_cut(disk) as root:
            assert await wheels_of_next_daemon(root) == []


async def test_a_cache_begins_empty_if_the_power_fails_just_after_the_step(disk):
    async with Caches(disk / "caches").use("uv") as cache:
        write_wheel(cache)
    with after_power_cut(disk) as root:
        assert await wheels_of_next_daemon(root) == []


async def test_a_step_that_ends_does_not_vouch_for_another_that_still_writes(disk):
    running = Caches(disk / "caches")
    async with running.use("uv") as cache:
        async with running.use("uv"):
            pass
        await running.sync()
        write_wheel(cache)
        with after_power_cut(disk) as root:
            assert await wheels_of_next_daemon(root) == []


@pytest.mark.parametrize("stops", [False, True], ids=["idle", "stopped"])
async def test_a_cache_outlasts_a_later_power_cut(disk, monkeypatch, stops):
    monkeypatch.setattr(caches, "SYNC_DELAY_S", 3_600 if stops else 0)
    running = Caches(disk / "caches")
    async with asyncio.TaskGroup() as group:
        syncing = group.create_task(running.keep_synced())
        async with running.use("uv") as cache:
            write_wheel(cache)
        if not stops:
            await wait_until(lambda: not list(cache.parent.glob(f"*{caches.UNSYNCED}")))
        syncing.cancel()
    sync_directory(str(cache.parent))
    with after_power_cut(disk) as root:
        assert await wheels_of_next_daemon(root) == [WHEEL]
