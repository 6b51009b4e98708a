"""Guests of one site that need the same content draw it from the lab once."""

import asyncio
import os

import pytest

from hostd.errors import BlobMissingError
from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.ids import digest
from hostd.peer import crossings, exchange
from tests.integration.fs.fs_host import until
from tests.support.sites import site


@pytest.fixture(autouse=True)
def _patient_guests(monkeypatch):
    monkeypatch.setattr(exchange, "ASK_TIMEOUT_S", 120)
    monkeypatch.setattr(crossings, "SILENCE_S", 120)


async def one_by_one(guest, blobs):
    for name, _ in blobs:
        await guest.fetcher.fetch(name)


async def in_batches(guest, blobs):
    await guest.fetcher.fetch_all(dict(blobs))


async def chunk_by_chunk(guest, blobs):
    for name, _ in blobs:
        for number in range(len(await guest.fetcher.chunk_list(name))):
            await guest.fetcher.fetch_chunk(name, number)


@pytest.mark.parametrize(
    ("read", "sizes"),
    [
        (one_by_one, [2_000_000] * 6),
        (one_by_one, [50_000] * 40),
        (in_batches, [20_000] * 400),
        (in_batches, [BIG_BLOB_MIN + 5]),
        (chunk_by_chunk, [BIG_BLOB_MIN + 5]),
    ],
)
async def test_three_guests_share_one_crossing(tmp_path, read, sizes):
    async with site(tmp_path, guests=3) as (lab, *guests):
        blobs = [(lab.cas.put_bytes(os.urandom(size), sync=False), size) for size in sizes]
        await asyncio.gather(*(read(each, blobs) for each in guests))
        assert sum(sizes) < sum(map(lab.sent_to, guests)) < 1.3 * sum(sizes)


class Stuck:
    """Stands for a link to the lab on which nothing arrives."""

    name = "a stuck link"

    def __init__(self):
        self.is_asked = False

    async def fetch(self, *_, **__):
        self.is_asked = True
        await asyncio.Event().wait()


@pytest.mark.parametrize("ending", ["gives up", "takes too long", "leaves"])
async def test_a_guest_goes_to_the_lab_itself_when_its_neighbour_does_not_deliver(
    tmp_path, monkeypatch, ending
):
    if ending == "takes too long":
        monkeypatch.setattr(crossings, "WAIT_S", 0.2)
    async with site(tmp_path, guests=2) as (lab, first, second):
        name, stuck = lab.cas.put_bytes(b"content"), Stuck()
        first.fetcher.sources = [first.fetcher.sources[0], stuck]
        ahead = asyncio.create_task(first.fetcher.fetch(name))
        await until(lambda: stuck.is_asked)
        behind = asyncio.create_task(second.fetcher.fetch(name))
        await until(lambda: first.fetcher.sources[0]._crossings._clock == 2)
        if ending == "gives up":
            ahead.cancel()
        elif ending == "leaves":
            first.peers.ban([second.id])
        await behind
        ahead.cancel()
        assert second.cas.read(name) == b"content"


async def test_all_guests_learn_that_a_blob_is_lost(tmp_path):
    async with site(tmp_path, guests=3) as (_, *guests):
        fetches = (each.fetcher.fetch(digest("0" * 64)) for each in guests)
        ends = await asyncio.gather(*fetches, return_exceptions=True)
        assert [type(each) for each in ends] == [BlobMissingError] * 3
