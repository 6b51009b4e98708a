"""Content on several hosts: who gets it, what is counted and repaired, and what may be deleted."""

import asyncio
from contextlib import nullcontext

import pytest

from hostd.errors import ConflictError
from hostd.fs.arrival import have_index
from hostd.fs.garbage import UPLOADS_KEPT_S, Needed
from hostd.fs.reclaim import collector, eviction
from hostd.fs.reclaim.rules import REPLACED_BYTES_MIN
from hostd.peer.storage.messages import Order
from tests.support.pool_use import record_kinds
from tests.support.storage_hosts import Named, storage_lab


@pytest.fixture(autouse=True)
def without_waits(monkeypatch):
    monkeypatch.setattr(eviction, "JUST_USED_S", 0)
    monkeypatch.setattr(collector, "GRACE_MIN_S", 0)


async def squeeze(host):
    """Drop all that may go."""
    host.storage.local.budget_bytes = 1
    await host.keeper.keep_budget()
    host.storage.local.budget_bytes = 0


async def test_only_owners_get_a_save_and_the_writers_copy_is_a_cache(tmp_path):
    async with storage_lab(tmp_path, 4) as lab:
        writer = lab.hosts[3]
        await lab.save(writer, blobs := writer.write(30))
        for blob in blobs:
            assert lab.holders(blob) == await lab.owners(blob) | {writer}
        await writer.keeper.collect(spare=True)
        for blob in blobs:
            assert lab.holders(blob) == await lab.owners(blob)


@pytest.mark.parametrize("trouble", ["full", "away"])
async def test_an_unable_owner_passes_to_the_next_and_gets_its_share_later(tmp_path, trouble):
    async with storage_lab(tmp_path, 4) as lab:
        writer, unable = lab.hosts[2:]
        if trouble == "full":
            unable.set_free(0)
        else:
            await lab.connect(lab.hosts[:3])
        await lab.save(writer, blobs := writer.write(40))
        await writer.keeper.collect(spare=True)
        assert {len(lab.holders(blob)) for blob in blobs} == {2}
        assert list(unable.cas) == []
        unable.set_free(10**9)
        await lab.connect(lab.hosts)
        await lab.repair()
        for host in lab.hosts:
            await host.keeper.collect(spare=True)
        for blob in blobs:
            assert lab.holders(blob) == await lab.owners(blob)


async def test_a_save_with_too_few_copies_is_counted_and_its_only_copy_stays(tmp_path):
    async with storage_lab(tmp_path, 2) as lab:
        writer, full = lab.hosts
        full.set_free(0)
        lab.named.blobs = set(blobs := writer.write(3))
        (error,) = await writer.copies.secure(blobs=blobs)
        assert str(error) == f"host {full.id} took no copy: it has no room"
        total = await lab.repair()
        assert total.bytes["lacking"] == 6_000
        assert total.only_on == {writer.id: 6_000}
        await squeeze(writer)
        assert set(writer.cas) == set(blobs)


async def test_copies_that_vanish_from_a_disk_are_counted_and_made_again(tmp_path):
    async with storage_lab(tmp_path, 2) as lab:
        first, second = lab.hosts
        image = await lab.save(first, blobs := first.write(5))
        assert (await lab.repair()).blobs["lacking"] == 0
        first.cas.path(blobs[0]).unlink()
        second.images.delete(image)
        for host in lab.hosts:
            host.cas.path(blobs[1]).unlink()
        assert (await lab.leader.counter.count()).total.blobs["lacking"] == 2
        total = await lab.repair()
        assert total.blobs["lacking"] == 0
        assert total.lost == [blobs[1]]
        assert first.cas.verify(blobs[0])
        assert second.images.list() == [image]


async def test_a_large_count_runs_in_the_pool(tmp_path, monkeypatch):
    monkeypatch.setattr("hostd.peer.storage.counting.POOLED_LOOKUPS_MIN", 1)
    kinds = record_kinds(monkeypatch)
    async with storage_lab(tmp_path, 2) as lab:
        lab.named.blobs = set(lab.hosts[0].write(3))
        assert (await lab.leader.counter.count()).total.bytes["lacking"] == 6_000
        assert (await lab.repair()).blobs["lacking"] == 0
    assert kinds == {"counting copies"}


async def test_hosts_that_drop_the_same_blobs_at_once_leave_enough(tmp_path):
    async with storage_lab(tmp_path, 4) as lab:
        await lab.save(lab.hosts[0], blobs := lab.hosts[0].write(20))
        for host in lab.hosts:
            await host.fetcher.fetch_all(dict.fromkeys(blobs, 2_000))
        await asyncio.gather(*map(squeeze, lab.hosts))
        for host in lab.hosts:
            await squeeze(host)
        assert {len(lab.holders(blob)) for blob in blobs} == {2}


async def test_a_cache_goes_only_after_an_owner_with_a_damaged_copy_has_got_it(tmp_path):
    async with storage_lab(tmp_path, 3) as lab:
        writer = lab.hosts[0]
        await lab.save(writer, blobs := writer.write(60))
        blob, *_ = [each for each in blobs if writer not in await lab.owners(each)]
        path = (await lab.owners(blob)).pop().cas.path(blob)
        path.chmod(0o600)
        path.write_bytes(b"rotten")
        await writer.keeper.collect(spare=True)
        assert lab.holders(blob) == await lab.owners(blob)
        assert all(host.cas.verify(blob) for host in lab.holders(blob))


@pytest.mark.parametrize("why", ["open", "uncounted"])
async def test_a_cache_stays(tmp_path, why):
    async with storage_lab(tmp_path, 3, is_counted=why != "uncounted") as lab:
        writer = lab.hosts[0]
        await lab.save(writer, blobs := writer.write(60))
        blob, other, *_ = [each for each in blobs if writer not in await lab.owners(each)]
        with writer.cas.path(blob).open("rb") if why == "open" else nullcontext():
            await writer.keeper.collect(spare=True)
        assert writer.cas.has(blob)
        assert writer.cas.has(other) == (why == "uncounted")


async def test_an_owner_without_the_index_keeps_what_is_needed_and_collects_the_rest(tmp_path):
    async with storage_lab(tmp_path, 4) as lab:
        writer = lab.hosts[1]
        await lab.save(writer, kept := writer.write(20))
        gone = await lab.save(writer, garbage := writer.write(20))
        lab.named.images.remove(gone)
        for host in lab.hosts:
            await host.keeper.collect(grace_s=0, spare=True)
        assert {len(lab.holders(blob)) for blob in kept} == {2}
        assert {len(lab.holders(blob)) for blob in garbage} == {0}


async def test_a_guessed_image_is_kept_if_it_exists_and_otherwise_stops_nothing(tmp_path):
    async with storage_lab(tmp_path, 3) as lab:
        writer = lab.hosts[0]
        kept = writer.write(5)
        lab.named.guessed = {writer.image(kept), "im-" + "a" * 26}
        garbage = writer.write(5)
        await lab.connect(lab.hosts[:2])
        await writer.keeper.collect(grace_s=0)
        assert all(map(writer.cas.has, kept))
        assert not any(map(writer.cas.has, garbage))


async def test_nothing_is_collected_while_an_index_may_be_on_a_host_that_is_away(tmp_path):
    async with storage_lab(tmp_path, 3) as lab:
        writer = lab.hosts[2]
        await writer.copies.secure(blobs=(blobs := writer.write(10)))
        lab.named.images.add(writer.image(blobs))
        await lab.connect(lab.hosts[:2])
        for host in lab.present:
            with pytest.raises(ConflictError, match="no garbage is collected"):
                await host.keeper.collect(grace_s=0)
        assert all(map(lab.holders, blobs))


@pytest.mark.parametrize("is_shared", [False, True])
async def test_a_replaced_checkpoint_goes_at_once_unless_another_writer_is_naming_it(
    tmp_path, is_shared
):
    async with storage_lab(tmp_path, 3) as lab:
        writer, other = lab.hosts[1:]
        old, new = writer.write(2, REPLACED_BYTES_MIN)
        first = await lab.save(writer, [old], writer="job")
        if is_shared:
            await other.copies.secure(blobs=[old], writer="another job")
        await lab.save(writer, [new], after=first, writer="job")
        for host in lab.hosts:
            await host.keeper.collect()
        assert len(lab.holders(old)) >= 2 if is_shared else lab.holders(old) == set()
        assert len(lab.holders(new)) >= 2


async def test_a_host_may_leave_only_when_the_others_have_its_share(tmp_path):
    async with storage_lab(tmp_path, 3) as lab:
        leaver = lab.hosts[2]
        await lab.save(leaver, blobs := leaver.write(30))
        lab.rows[leaver.id].state = "leaving"
        await lab.lay_out()
        with pytest.raises(ConflictError, match="have yet to copy") as refusal:
            await leaver.copies.hand_over(Needed())
        assert refusal.value.fields["waits"]
        await lab.repair()
        await leaver.copies.hand_over(Needed())
        assert {len(lab.holders(blob) - {leaver}) for blob in blobs} == {2}


async def test_a_host_cannot_leave_while_the_others_have_no_room(tmp_path):
    async with storage_lab(tmp_path, 2) as lab:
        full, leaver = lab.hosts
        full.set_free(0)
        lab.named.blobs = set(leaver.write(1))
        lab.rows[leaver.id].state = "leaving"
        await lab.repair()
        with pytest.raises(ConflictError, match=r"could not take 1\.95 KiB.*has no room"):
            await leaver.copies.hand_over(Needed())


async def test_a_replaced_checkpoint_stays_while_a_container_on_any_host_has_it_mounted(tmp_path):
    async with storage_lab(tmp_path, 4) as lab:
        writer, reader = lab.hosts[2:]
        *old, new = writer.write(10, REPLACED_BYTES_MIN)
        first = await lab.save(writer, old, writer="job")
        await have_index(reader.images, reader.fetcher, first)
        reader.storage.local.roots = [Named([first])]
        await lab.save(writer, [new], after=first, writer="job")
        for host in lab.hosts:
            await host.keeper.collect(grace_s=0)
        assert min(len(lab.holders(blob)) for blob in old) >= 2


async def test_the_files_of_a_lost_index_outlast_routine_collections(tmp_path, monkeypatch):
    async with storage_lab(tmp_path, 2) as lab:
        host = lab.hosts[1]
        image = await lab.save(host, blobs := host.write(2))
        monkeypatch.setattr(lab.store.holders, "names", lambda: asyncio.sleep(0, {image}))
        for each in lab.hosts:
            each.images.delete(image)
        await host.keeper._collector.collect(grace_s=0, uploads_kept_s=UPLOADS_KEPT_S)
        assert all(map(host.cas.has, blobs))
        await host.keeper.collect(grace_s=0)
        assert not any(map(host.cas.has, blobs))


async def test_a_counted_image_is_secured_again_without_a_message(tmp_path):
    async with storage_lab(tmp_path, 2) as lab:
        leader, other = lab.hosts
        image = await lab.save(other, other.write(3))
        await lab.repair()
        await lab.connect([leader])
        assert await leader.copies.secure(images=[image]) == []
        await lab.repair()
        assert await leader.copies.secure(images=[image]) != []


async def test_orders_that_arrive_together_do_not_share_the_same_room(tmp_path):
    async with storage_lab(tmp_path, 2) as lab:
        writer, small = lab.hosts
        small.set_free(small.storage.local.working_bytes() + 3_000)
        small.storage.local.budget_bytes = 3_000
        orders = (Order({blob: 2_000}) for blob in writer.write(4))
        await asyncio.gather(*map(small.storage.holders.here.take, orders))
        assert len(list(small.cas)) == 1
