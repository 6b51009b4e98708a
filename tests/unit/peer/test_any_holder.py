"""Copies on any hosts acknowledge a write, and move to their owners behind people's transfers."""

import asyncio

import pytest

from hostd.fs.reclaim import eviction
from hostd.peer.storage import moves, transfers
from hostd.peer.storage.holder import Holder
from tests.support.storage_hosts import storage_lab, until

SIZE = 20_000


@pytest.fixture(autouse=True)
def without_waits(monkeypatch):
    monkeypatch.setattr(eviction, "JUST_USED_S", 0)
    monkeypatch.setattr(transfers, "FIRST_REPORT_S", 0)
    monkeypatch.setattr("hostd.peer.storage.repair.MOVE_REST", 0)


async def saved_by(lab, writer):
    """Save more than goes straight to the owners, and return the blobs."""
    await lab.save(writer, blobs := writer.write(40, SIZE))
    return blobs


async def misplaced(lab, blobs):
    return [each for each in blobs if not await lab.owners(each) <= lab.holders(each)]


async def test_the_writers_copy_counts_and_the_other_one_is_on_an_owner(tmp_path):
    async with storage_lab(tmp_path, 4) as lab:
        writer = lab.hosts[3]
        for blob in await saved_by(lab, writer):
            (other,) = lab.holders(blob) - {writer}
            assert other in await lab.owners(blob)


async def test_the_repair_moves_copies_to_their_owners_and_the_writer_keeps_a_cache(tmp_path):
    async with storage_lab(tmp_path, 4) as lab:
        writer = lab.hosts[3]
        blobs = await saved_by(lab, writer)
        assert (await lab.leader.counter.count()).total.blobs["lacking"] == 0
        await lab.repair()
        for blob in blobs:
            assert lab.holders(blob) == await lab.owners(blob) | {writer}


async def test_an_upload_leaves_the_host_that_took_it_once_its_owners_have_it(tmp_path):
    async with storage_lab(tmp_path, 4) as lab:
        receiver = lab.hosts[3]
        await receiver.storage.uploaded.release(blobs := await saved_by(lab, receiver))
        assert {len(lab.holders(blob)) for blob in blobs} == {2}
        await lab.repair()
        for blob in blobs:
            assert lab.holders(blob) == await lab.owners(blob)


@pytest.mark.parametrize("why", ["short of room", "leaving"])
async def test_the_owners_get_all_copies_if_the_writers_cannot_count(tmp_path, why):
    async with storage_lab(tmp_path, 4) as lab:
        writer = lab.hosts[3]
        if why == "short of room":
            writer.set_free(writer.storage.local.working_bytes() * 3 // 2)
        else:
            lab.rows[writer.id].state = "leaving"
            await lab.lay_out()
        assert await misplaced(lab, await saved_by(lab, writer)) == []


async def test_a_later_write_relies_on_the_copies_wherever_they_are(tmp_path):
    async with storage_lab(tmp_path, 5) as lab:
        blobs = await saved_by(lab, lab.hosts[3])
        before = [lab.holders(blob) for blob in blobs]
        assert await lab.hosts[0].copies.secure(blobs=blobs) == []
        assert [lab.holders(blob) for blob in blobs] == before


async def test_a_copy_that_was_only_fetched_is_synced_before_it_counts(tmp_path):
    async with storage_lab(tmp_path, 4) as lab:
        source, writer = lab.hosts[2:]
        blobs = source.write(40, SIZE)
        await writer.fetcher.fetch_all(dict.fromkeys(blobs, SIZE))
        assert writer.cas.unsynced(blobs) == blobs
        await writer.copies.secure(blobs=blobs)
        assert writer.cas.unsynced(blobs) == []


async def test_a_damaged_copy_of_the_writer_does_not_count(tmp_path):
    async with storage_lab(tmp_path, 4) as lab:
        writer = lab.hosts[3]
        blobs = await saved_by(lab, writer)
        writer.cas.path(blobs[0]).chmod(0o600)
        writer.cas.path(blobs[0]).write_bytes(bytes(SIZE))
        assert await writer.copies.secure(blobs=blobs) == []
        assert sum(host.cas.verify(blobs[0]) for host in lab.holders(blobs[0])) >= 2


async def test_a_writer_that_needs_room_passes_its_copies_on_without_the_repair(tmp_path):
    async with storage_lab(tmp_path, 4) as lab:
        writer = lab.hosts[3]
        blobs = await saved_by(lab, writer)
        (step,) = writer.write(1, SIZE)
        await writer.keeper.evictor.evict(lambda: 10**9, eviction.Pressure.HIGH)
        for blob in blobs:
            assert lab.holders(blob) == await lab.owners(blob)
        assert lab.holders(step) == {writer}


async def test_a_copy_that_counts_stays_while_no_owner_can_take_it(tmp_path):
    async with storage_lab(tmp_path, 4) as lab:
        writer = lab.hosts[3]
        blobs = await saved_by(lab, writer)
        for host in lab.hosts[:3]:
            host.set_free(0)
        await writer.keeper.evictor.evict(lambda: 10**9, eviction.Pressure.BLOCKED)
        assert {len(lab.holders(blob)) for blob in blobs} == {2}


def is_busy(lab, host):
    return host.id in lab.leader.holders.transfers.busy_hosts()


async def test_moves_wait_for_a_transfer_on_their_source(tmp_path, monkeypatch):
    monkeypatch.setattr("hostd.peer.storage.repair.ROUND_S", 0)
    monkeypatch.setattr(transfers, "BUSY_S", 600)
    async with storage_lab(tmp_path, 4) as lab:
        writer = lab.hosts[3]
        blobs = await saved_by(lab, writer)
        waiting = await misplaced(lab, blobs)
        with writer.storage.holders.transfers.awaited():
            await until(lambda: is_busy(lab, writer))
            await lab.repair()
            assert await misplaced(lab, blobs) == waiting != []
            monkeypatch.setattr(moves, "DEFERRED_S_MAX", 0)
            await lab.repair()
            assert await misplaced(lab, blobs) == []


async def test_lacking_copies_wait_for_no_transfer(tmp_path, monkeypatch):
    monkeypatch.setattr(transfers, "BUSY_S", 600)
    async with storage_lab(tmp_path, 3) as lab:
        writer = lab.hosts[2]
        lab.named.blobs = set(writer.write(10, SIZE))
        with writer.storage.holders.transfers.awaited():
            await until(lambda: is_busy(lab, writer))
            assert (await lab.repair()).blobs["lacking"] == 0


async def test_a_move_is_broken_off_for_a_transfer_and_goes_on_after_it(tmp_path, monkeypatch):
    monkeypatch.setattr(transfers, "BUSY_S", 0.3)
    monkeypatch.setattr(transfers, "REPORT_EVERY_S", 0.05)
    async with storage_lab(tmp_path, 4) as lab:
        writer, fetch, stuck = lab.hosts[3], Holder.fetch, set()
        blobs = await saved_by(lab, writer)
        await lab.leader.counter.count()  # The first count fetches the index.
        await until(lambda: not lab.leader.holders.transfers.busy_hosts())

        async def endless(holder, _sizes):
            stuck.add(holder)
            try:
                await asyncio.Event().wait()
            finally:
                stuck.remove(holder)

        monkeypatch.setattr(Holder, "fetch", endless)
        repairing = asyncio.ensure_future(lab.repair())
        await until(lambda: stuck)
        monkeypatch.setattr(Holder, "fetch", fetch)
        with writer.storage.holders.transfers.awaited():
            await until(lambda: not stuck)
        await repairing
        assert await misplaced(lab, blobs) == []
