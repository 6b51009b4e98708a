"""New copies go round a host whose disk stalls, and no acknowledgement has fewer for that."""

import asyncio
import contextlib
import threading

import pytest

from hostd.errors import BlobMissingError
from hostd.fs import Tree
from hostd.fs.fetching.away import HolderAwayError
from hostd.model import ImageConfig
from hostd.peer import exchange
from hostd.peer.storage import placing
from tests.support.storage_hosts import storage_lab


@contextlib.contextmanager
def stalled(host):
    """Let a host's syncs hang. Yields a function that waits for the first of them."""
    has_begun = threading.Event()
    is_over = threading.Event()
    sync = host.cas.sync

    def slow_sync():
        has_begun.set()
        is_over.wait()
        sync()

    host.cas.sync = slow_sync
    try:
        yield lambda: asyncio.to_thread(has_begun.wait, 60)
    finally:
        is_over.set()


async def test_an_unwell_host_gets_no_copies_until_it_has_recovered(tmp_path):
    async with storage_lab(tmp_path, 3) as lab:
        writer, good, unwell = lab.hosts
        lab.set_unwell(unwell)
        blobs = writer.write(30)
        await lab.save(writer, blobs)
        await lab.repair()
        assert all(lab.holders(blob) == {writer, good} for blob in blobs)
        lab.set_unwell()
        await lab.repair()
        for blob in blobs:
            assert lab.holders(blob) >= await lab.owners(blob)


async def test_a_write_under_way_turns_to_a_stand_in(tmp_path):
    async with storage_lab(tmp_path, 3) as lab:
        writer, good, unwell = lab.hosts
        blobs = writer.write(60)
        with stalled(unwell) as first_sync:
            saving = asyncio.ensure_future(writer.copies.secure(blobs=blobs))
            await first_sync()
            lab.set_unwell(unwell)
            assert await saving == []
            assert all(map(good.cas.has, blobs))


@pytest.mark.parametrize("is_slow_everywhere", [False, True])
async def test_a_write_waits_for_an_unwell_host_if_none_can_stand_in(tmp_path, is_slow_everywhere):
    async with storage_lab(tmp_path, 2) as lab:
        writer, unwell = lab.hosts
        lab.set_unwell(*(lab.hosts if is_slow_everywhere else [unwell]))
        with stalled(unwell) as first_sync:
            saving = asyncio.ensure_future(writer.copies.secure(blobs=writer.write(3)))
            await first_sync()
            await asyncio.wait([saving], timeout=2 * placing.HEALTH_EVERY_S)
            assert not saving.done()
        assert await saving == []


async def test_a_host_that_stays_unwell_is_reported_like_one_that_is_away(tmp_path, monkeypatch):
    monkeypatch.setattr(placing, "SILENCE_S", 0.1)
    async with storage_lab(tmp_path, 2) as lab:
        writer, unwell = lab.hosts
        lab.set_unwell(unwell)
        with stalled(unwell):
            (error,) = await writer.copies.secure(blobs=writer.write(3))
        assert str(error) == f"host {unwell.id} took no copy: its disk does not answer"


async def test_a_count_does_not_wait_for_an_unwell_host_that_is_silent(tmp_path):
    async with storage_lab(tmp_path, 3) as lab:
        unwell = lab.hosts[2]
        unwell.storage.holders.here.summary = lambda _: asyncio.Event().wait()
        lab.set_unwell(unwell)
        assert (await lab.leader.counter.count()).away == {unwell.id}


async def test_a_manifest_is_found_behind_hosts_whose_disks_hang(tmp_path, monkeypatch):
    monkeypatch.setattr(exchange, "ASK_TIMEOUT_S", 3_600)
    async with storage_lab(tmp_path, 4) as lab:
        asker = lab.hosts[0]
        *hung, holder = sorted(lab.hosts[1:], key=lambda each: asker.peers.lab.index(each.id))
        image = holder.images.save(Tree(), ImageConfig())
        is_over = threading.Event()
        for each in hung:
            each.images.text = lambda _: is_over.wait() and b""
        try:
            assert await asker.fetcher.fetch_manifest(image) == holder.images.text(image)
        finally:
            is_over.set()


async def test_a_manifest_is_missing_only_if_every_host_has_answered(tmp_path):
    async with storage_lab(tmp_path, 2) as lab:
        asker, other = lab.hosts
        image = "im-" + "a" * 26
        with pytest.raises(BlobMissingError):
            await asker.fetcher.fetch_manifest(image)
        await lab.connect([asker])
        asker.peers.know({other.id: ""})
        with pytest.raises(HolderAwayError, match=f"host {other.id} does not answer"):
            await asker.fetcher.fetch_manifest(image)
