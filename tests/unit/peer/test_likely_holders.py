"""Small blobs come from their writer or their owners, without a question to every host."""

import sqlite3

import pytest

from hostd.fs.sources import BATCH_BLOBS_MAX
from hostd.peer import exchange, likely_holders
from hostd.peer.storage import holder
from tests.support.storage_hosts import storage_lab


@pytest.fixture
def asked(monkeypatch):
    """The blobs of which some host was asked whether it has them."""
    for module, name in [
        (likely_holders, "ANSWERED_S"),
        (exchange, "LATEST_S"),
        (exchange, "LATECOMERS_S"),
        (exchange, "ASK_TIMEOUT_S"),
    ]:
        monkeypatch.setattr(module, name, 600.0)
    monkeypatch.setattr(likely_holders, "ALIKE_S", 0.0)
    names, answer = set(), exchange.BlobServer._have

    async def noted(server, host, question):
        names.update(question.digests)
        return await answer(server, host, question)

    monkeypatch.setattr(exchange.BlobServer, "_have", noted)
    return names


async def reader_and_others_blobs(lab, count):
    """Return a host that has just fetched one blob, and blobs that only their owners have."""
    writer, reader = lab.hosts[0], lab.hosts[-1]
    blobs = writer.write(count)
    await writer.copies.place_on_owners(dict.fromkeys(blobs, 2_000))
    await writer.keeper.drop_spare(blobs)
    first, *rest = [each for each in blobs if not reader.cas.has(each)]
    await reader.storage.holders.placements.current()
    await reader.fetcher.fetch(first)
    return reader, rest


async def test_owners_fetch_a_small_write_from_its_writer(tmp_path, asked):
    async with storage_lab(tmp_path, 4) as lab:
        writer = lab.hosts[0]
        blobs = writer.write(3 * BATCH_BLOBS_MAX, 1_000)
        assert await writer.copies.secure(blobs=blobs) == []
        assert asked == set()
        for blob in blobs:
            assert lab.holders(blob) == await lab.owners(blob) | {writer}


async def test_owners_of_a_large_write_ask_each_other_too(tmp_path, asked, monkeypatch):
    monkeypatch.setattr(holder, "SHORT_ORDER_BYTES_MAX", 0)
    async with storage_lab(tmp_path, 4) as lab:
        writer = lab.hosts[0]
        blobs = writer.write(30)
        assert await writer.copies.secure(blobs=blobs) == []
        assert asked == set(blobs)


async def test_owners_find_what_the_ordering_host_lacks(tmp_path, asked):
    async with storage_lab(tmp_path, 4) as lab:
        blobs = lab.hosts[1].write(30)
        image = lab.hosts[1].image(blobs)
        assert await lab.hosts[0].copies.secure(images=[image]) == []
        for blob in blobs:
            assert lab.holders(blob) >= await lab.owners(blob)


@pytest.mark.parametrize("way", ["in batches", "one by one"])
async def test_a_reader_fetches_from_the_owners(tmp_path, asked, way):
    async with storage_lab(tmp_path, 4) as lab:
        reader, blobs = await reader_and_others_blobs(lab, 4 * BATCH_BLOBS_MAX)
        asked.clear()
        if way == "in batches":
            await reader.fetcher.fetch_all(dict.fromkeys(blobs, 2_000))
        for blob in blobs:
            await reader.fetcher.fetch(blob)
        assert asked == set()
        assert reader.cas.invalid(blobs) == []


async def test_a_reader_finds_blobs_that_their_owners_lack(tmp_path, asked):
    async with storage_lab(tmp_path, 4) as lab:
        reader, _ = await reader_and_others_blobs(lab, 30)
        blobs = lab.hosts[0].write(BATCH_BLOBS_MAX)
        await reader.fetcher.fetch_many([(blob, 2_000) for blob in blobs])
        assert reader.cas.invalid(blobs) == []


async def test_a_reader_passes_over_an_unwell_owner(tmp_path, asked):
    async with storage_lab(tmp_path, 4) as lab:
        reader, blobs = await reader_and_others_blobs(lab, 4 * BATCH_BLOBS_MAX)
        unwell = lab.hosts[1]
        lab.set_unwell(unwell)
        before = unwell.peers.bulk_server.sent_bytes[reader.id]
        await reader.fetcher.fetch_all(dict.fromkeys(blobs, 2_000))
        assert unwell.peers.bulk_server.sent_bytes[reader.id] == before
        assert reader.cas.invalid(blobs) == []


async def test_a_reader_asks_all_hosts_again_when_their_answers_are_old(
    tmp_path, asked, monkeypatch
):
    async with storage_lab(tmp_path, 4) as lab:
        reader, blobs = await reader_and_others_blobs(lab, 60)
        monkeypatch.setattr(likely_holders, "ANSWERED_S", 0.0)
        asked.clear()
        await reader.fetcher.fetch_all(dict.fromkeys(blobs, 2_000))
        assert asked == set(blobs)


async def test_a_reader_fetches_while_its_state_cannot_be_read(tmp_path, asked, monkeypatch):
    async def broken():
        raise sqlite3.OperationalError("disk I/O error")

    async with storage_lab(tmp_path, 2) as lab:
        writer, reader = lab.hosts
        (blob,) = writer.write(1)
        monkeypatch.setattr(reader.storage.holders.placements, "current", broken)
        await reader.fetcher.fetch(blob)
        assert reader.cas.invalid([blob]) == []


async def test_owners_ask_only_the_writer_for_a_new_manifest(tmp_path, monkeypatch):
    monkeypatch.setattr(exchange, "ASK_MORE_S", 600.0)
    asked_hosts, get = set(), exchange.PeerSource._get

    def noted(source, host_id, *arguments):
        asked_hosts.add(host_id)
        return get(source, host_id, *arguments)

    monkeypatch.setattr(exchange.PeerSource, "_get", noted)
    async with storage_lab(tmp_path, 4) as lab:
        writer = max(lab.hosts, key=lambda each: each.id)
        assert await writer.copies.secure(images=[writer.image(writer.write(3))]) == []
        assert asked_hosts == {writer.id}
