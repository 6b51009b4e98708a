"""Whole volumes arrive in batches: by the leader's order, or after their readers have missed many."""

import asyncio
import os
import random
from contextlib import asynccontextmanager

import pytest
from blake3 import blake3

from hostd.errors import BlobMissingError
from hostd.fs import CAS, DirectorySource, Fetcher, ImageStore, ingest_directory
from hostd.fs.fetching import prefetch
from hostd.fs.fetching.prefetch import Prefetcher
from hostd.fs.fetching.read_around import MISSES_MIN, ReadAround
from hostd.fs.garbage import Needed
from hostd.ids import digest
from hostd.model import ImageConfig
from hostd.model.staging import DataSet, Presence, StagingOrder

FILES, SIZE = 400, 2_000


class Holder(DirectorySource):
    """Another host, which can be away or keep its batches waiting."""

    def __init__(self, directory):
        super().__init__(directory)
        self.singles = self.waiting = 0
        self.is_away = False
        self.gate = asyncio.Event()
        self.gate.set()

    async def fetch(self, d, sink, **part):
        self.singles += 1
        if self.is_away:
            raise BlobMissingError("host one did not answer", may_return=True)
        await super().fetch(d, sink, **part)

    async def fetch_batch(self, digests, deliver):
        self.waiting += 1
        try:
            await self.gate.wait()
        finally:
            self.waiting -= 1
        if not self.is_away:
            await super().fetch_batch(digests, deliver)


class Host:
    """An empty store, beside a holder of one volume with the directories ``a`` and ``ab``."""

    def __init__(self, top, *, volume="vo-1", big_bytes=0, budget_bytes=0):
        for number in range(FILES):
            path = top / "tree" / ("ab" if number % 4 else "a") / str(number)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(os.urandom(SIZE))
        if big_bytes:
            (top / "tree" / "big").write_bytes(os.urandom(big_bytes))
        self.top = top
        self.theirs = CAS(top / "other" / "cas")
        home = ImageStore(self.theirs, top / "other" / "images")
        tree = ingest_directory(top / "tree", self.theirs, sync=False)
        self.image = home.save(tree, ImageConfig(), sync=False, volume=volume)
        self.blobs = list(home.blob_sizes(self.image))
        self.cas, self.holder = CAS(top / "cas"), Holder(self.theirs.objects)
        self.images = ImageStore(self.cas, top / "images")
        self.fetcher = Fetcher(self.cas, [self.holder], 600.0)
        self.prefetcher = Prefetcher(self.images, self.fetcher, budget_bytes=budget_bytes)
        self.mounted = {self.image}
        self.read_around = ReadAround(self.images, self.fetcher, self.prefetcher, self)
        self.fetcher.on_miss = self.read_around.note_miss

    async def needed(self):
        return Needed(cached_images=frozenset(self.mounted))

    @property
    def here(self):
        return sum(map(self.cas.has, self.blobs))

    async def reaches(self, is_true, *, wants=True, directory=""):
        """Repeat an order until the answer is of this state, or passes this check."""
        data = DataSet(self.image, directory)
        async with asyncio.timeout(120):
            while True:
                [found] = (await self.prefetcher.stage(StagingOrder([data], [data] * wants))).items
                if is_true(found) if callable(is_true) else found.state == is_true:
                    return found
                await asyncio.sleep(0.01)

    async def read(self, blobs):
        for d in blobs:
            if not self.cas.has(d):
                await self.fetcher.fetch_late(d)


@asynccontextmanager
async def running(top, **options):
    host = Host(top, **options)
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(host.fetcher.run())
        await asyncio.sleep(0)
        yield host
        task.cancel()


async def until(is_true):
    async with asyncio.timeout(120):
        while not is_true():  # noqa: ASYNC110 - background tasks decide
            await asyncio.sleep(0.01)


async def test_a_question_fetches_nothing_and_an_order_fetches_all_in_batches(tmp_path):
    async with running(tmp_path, big_bytes=17 << 20) as host:
        found = await host.reaches("absent", wants=False)
        assert (found.lacking_bytes, list(host.cas)) == (FILES * SIZE + (17 << 20), [])
        assert await host.reaches("present") == Presence("present")
        assert host.cas.invalid(host.blobs) == []
        assert host.holder.singles == 1 + 5  # The index, and the chunks of the big file.


async def test_only_the_mounted_directory_is_fetched(tmp_path):
    async with running(tmp_path) as host:
        await host.reaches("present", directory="a")
        assert host.here == FILES // 4
        found = await host.reaches("absent", wants=False)
        assert (found.lacking_files, found.lacking_bytes) == (300, 300 * SIZE)


@pytest.mark.parametrize("ends_by", ["order", "lease"])
async def test_a_transfer_ends_when_nobody_wants_it_and_can_be_begun_again(
    tmp_path, monkeypatch, ends_by
):
    async with running(tmp_path) as host:
        host.holder.gate.clear()
        monkeypatch.setattr(prefetch, "LEASE_S", 600)
        await host.reaches(lambda _: host.holder.waiting)
        if ends_by == "order":
            await host.reaches("absent", wants=False)
        else:
            monkeypatch.setattr(prefetch, "LEASE_S", 0.01)
            await host.reaches("fetching")
        await until(lambda: not host.holder.waiting)
        assert host.here == 0
        monkeypatch.undo()
        host.holder.gate.set()
        await host.reaches("present")
        assert host.here == FILES


@pytest.mark.parametrize("limit", ["disk", "budget"])
async def test_a_volume_that_does_not_fit_is_not_fetched(tmp_path, limit):
    async with running(tmp_path, budget_bytes=500_000 * (limit == "budget")) as host:
        if limit == "disk":
            host.cas.reserve_bytes = 1 << 60
        found = await host.reaches("no_room")
        assert found.problem == "1 MiB are missing, and 0 MiB of its disk can be used for that"
        assert host.here == 0


async def test_a_transfer_waits_for_a_holder_that_is_expected_back(tmp_path):
    async with running(tmp_path) as host:
        await host.prefetcher.lacking(DataSet(host.image))
        host.holder.is_away = True
        found = await host.reaches(lambda found: found.problem)
        assert (found.state, found.problem) == ("fetching", "host one did not answer")
        host.holder.is_away = False
        await host.reaches("present")
        assert host.here == FILES


@pytest.mark.parametrize("fault", ["lost", "damaged"])
async def test_a_transfer_fails_with_the_blob_that_nobody_has_whole(tmp_path, fault):
    async with running(tmp_path) as host:
        host.theirs.delete(bad := host.blobs[7])
        if fault == "damaged":
            host.theirs.path(bad).write_bytes(b"other bytes")
        assert bad in (await host.reaches("failed")).problem
        assert not host.cas.has(bad)


async def miss_until_a_transfer_begins(host):
    host.holder.gate.clear()
    await host.prefetcher.lacking(DataSet(host.image))
    await host.read(host.blobs[:MISSES_MIN])
    async with asyncio.timeout(120):
        while not host.holder.waiting:  # Misses count only once the volume has been looked at.
            host.fetcher.on_miss(host.blobs[-1])
            await asyncio.sleep(0.001)


async def test_many_misses_bring_the_rest_of_a_volume(tmp_path):
    async with running(tmp_path) as host:
        await miss_until_a_transfer_begins(host)
        host.holder.gate.set()
        await until(lambda: host.here == FILES)
        assert host.holder.singles == 1 + MISSES_MIN


async def test_read_around_ends_with_the_mount(tmp_path):
    async with running(tmp_path) as host:
        await miss_until_a_transfer_begins(host)
        host.mounted.clear()
        await until(lambda: not host.holder.waiting)
        assert host.here == MISSES_MIN


async def watch(host):
    """Miss files of other images until read-around has looked at this one."""
    await host.prefetcher.lacking(DataSet(host.image))
    for _ in range(MISSES_MIN):
        host.fetcher.on_miss(digest("0" * 64))
    await until(lambda: host.read_around._watched)
    host.holder.singles = 0


async def read_slowly(host, blobs):
    """Read as a program does that is slower than the link, and return the number of requests."""
    for d in blobs:
        await host.read([d])
        await until(lambda: not host.read_around._watched[host.image].tasks)
    return host.holder.singles + host.fetcher.statistics().batches


def blobs_of(host, pattern):
    paths = sorted((host.top / "tree").glob(pattern))
    return [digest(blake3(each.read_bytes()).hexdigest()) for each in paths]


async def test_the_files_of_an_image_come_in_batches_in_any_order_of_reads(tmp_path):
    async with running(tmp_path, volume="") as host:
        await watch(host)
        assert await read_slowly(host, random.Random(1).sample(host.blobs, FILES)) <= FILES / 16
        assert host.here == FILES


async def test_a_miss_in_an_image_brings_only_near_files_of_its_kind(tmp_path):
    for directory in ("first", "second", "third"):
        (tmp_path / "tree" / directory).mkdir(parents=True)
        for name in (f"{number}.{suffix}" for number in range(65) for suffix in ("pyc", "h")):
            (tmp_path / "tree" / directory / name).write_bytes(os.urandom(SIZE))
    async with running(tmp_path, volume="") as host:
        await watch(host)
        modules = blobs_of(host, "second/*.pyc")
        assert await read_slowly(host, [modules[30]]) == 2
        assert set(filter(host.cas.has, host.blobs)) == set(modules)


async def test_a_reader_that_overtakes_a_replay_causes_no_guesses(tmp_path):
    async with running(tmp_path, volume="") as host:
        await watch(host)
        host.holder.gate.clear()
        recorded = host.blobs[:300]
        replay = asyncio.create_task(host.fetcher.fetch_many([(d, SIZE) for d in recorded]))
        await until(lambda: host.holder.waiting)
        await host.read(recorded[-20:])
        host.holder.gate.set()
        await replay
        await until(lambda: not host.read_around._watched[host.image].tasks)
        assert host.here == len(recorded)


async def test_of_a_volume_that_exceeds_the_disk_as_much_as_fits_comes_in_batches(tmp_path):
    room = FILES // 2 * (SIZE + prefetch.BLOCK_BYTES)
    async with running(tmp_path, budget_bytes=int(room / prefetch.ROOM_SHARE)) as host:
        await watch(host)
        await read_slowly(host, blobs_of(host, "*/*")[-MISSES_MIN:])
        assert (host.here, host.holder.singles) == (FILES // 2 + MISSES_MIN, MISSES_MIN)
        assert "are missing" in host.fetcher.oversized[host.image]
        host.mounted.clear()
        await until(lambda: not host.fetcher.oversized)


@pytest.mark.parametrize("is_in_order", [True, False])
async def test_beyond_the_room_of_the_disk_only_reads_in_order_get_batches(tmp_path, is_in_order):
    async with running(tmp_path, budget_bytes=1) as host:
        await watch(host)
        blobs = blobs_of(host, "*/*")
        await read_slowly(host, blobs if is_in_order else blobs[::-1])
        assert host.holder.singles <= FILES / 8 if is_in_order else host.holder.singles == FILES
