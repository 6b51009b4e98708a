"""What small files cost in requests, and what becomes of requests that a bucket treats badly."""

import asyncio
import os
from collections import Counter

import pytest

from hostd.cloud.buckets import bucket, nas_directory
from hostd.cloud.buckets.blob_bucket import BlobBucket, open_blob_place
from hostd.cloud.buckets.blob_place import path_of
from hostd.errors import BlobMissingError, from_problem, to_problem
from hostd.fs import CAS, Fetcher, ImageStore
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.sources import BATCH_BLOBS_MAX
from hostd.fs.streaming import reader
from hostd.peer.exchange import PeerSource
from tests.support.blob_sources import name_of
from tests.support.rude_bucket import ADDRESS, FAULTS, KEYS, RudeBucket
from tests.support.storage_hosts import storage_lab

CONTENT = os.urandom(900_000)
BLOB = name_of(CONTENT)


@pytest.fixture
def service():
    with RudeBucket() as service:
        service.objects[f"hostd/{path_of(BLOB)}"] = CONTENT
        yield service


def owner(service, images, **options):
    made = BlobBucket(ADDRESS, open_blob_place(ADDRESS, service.url, KEYS), images, **options)
    made.role = "owner"
    return made


def fetching(service, tmp_path, timeout_s, **options):
    cas = CAS(tmp_path / "cas")
    source = owner(service, ImageStore(cas, tmp_path / "images"), **options)
    return cas, Fetcher(cas, [source], timeout_s)


async def test_an_answer_that_breaks_off_is_resumed(service, tmp_path):
    cas, fetcher = fetching(service, tmp_path, 60)
    with service.being("cutting", times=2):
        await fetcher.fetch(BLOB)
    assert cas.read(BLOB) == CONTENT
    assert len(service.requests) == 3


@pytest.mark.parametrize("fault", FAULTS)
async def test_a_read_outlasts_an_outage(service, tmp_path, monkeypatch, fault):
    monkeypatch.setattr(bucket, "TRIES", 1)
    cas, fetcher = fetching(service, tmp_path, 600, silence_s=0.5)
    with service.being(fault):
        reading = asyncio.ensure_future(fetcher.fetch_late(BLOB))
        while not (fetcher.waiting.reads or reading.done()):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    await reading
    assert cas.read(BLOB) == CONTENT


async def test_a_download_names_the_bucket_and_does_not_wait_twice(service, tmp_path, monkeypatch):
    monkeypatch.setattr(reader, "FAILED_S", 600)
    cas, fetcher = fetching(service, tmp_path, 0.1, silence_s=0.2)
    content = reader.ContentReader(cas, fetcher)
    with service.being("silent"), pytest.raises(HolderAwayError) as first:
        await content.small_blobs({BLOB: len(CONTENT)})
    with pytest.raises(HolderAwayError) as second:
        await content.small_blobs({BLOB: len(CONTENT)})
    assert second.value is first.value
    received = from_problem(to_problem(first.value))
    assert isinstance(received, BlobMissingError)
    assert received.fields["away"] == [f"bucket {ADDRESS}"]


def test_a_share_that_fstab_lists_is_not_marked_before_it_is_mounted(tmp_path, monkeypatch):
    share = tmp_path / "nas/hostd"
    share.mkdir(parents=True)
    monkeypatch.setattr(nas_directory, "FSTAB", tmp_path / "fstab")
    nas_directory.FSTAB.write_text(f"nas:/lab {share.parent} nfs nofail 0 0\n")
    with pytest.raises(OSError, match="which is not mounted"):
        nas_directory.NASDirectory(share).mark()
    assert list(share.iterdir()) == []


@pytest.mark.parametrize(("way", "most"), [("upload", 1), ("relayed upload", 2), ("save", 2)])
async def test_a_small_file_costs_the_bucket_at_most_two_requests(service, tmp_path, way, most):
    async with storage_lab(tmp_path, 2, external=lambda images: owner(service, images)) as lab:
        leader = lab.hosts[0]
        writer = lab.hosts[way == "relayed upload"]
        blobs = writer.write(30)
        image = writer.image(blobs)
        if way == "save":
            await writer.copies.secure(images=[image], writer="job")
        else:
            await writer.copies.secure(blobs=blobs, is_new=True)
        await writer.keeper.drop_spare(blobs)
        assert not any(map(lab.holders, blobs))
        assert await leader.copies.locate(blobs) == set(blobs)
        assert await leader.copies.secure(images=[image]) == []
    counts = Counter(key[-62:] for _, key in service.requests)
    assert {counts[blob[-62:]] for blob in blobs} == {most}


async def test_what_a_listing_has_missed_is_not_taken_for_confirmed(service, tmp_path):
    _, fetcher = fetching(service, tmp_path, 60)
    (source,) = fetcher.sources
    await source.confirm([BLOB])
    assert source.confirmed_lately([BLOB], 600) == {BLOB}
    service.objects.clear()
    await source.listing(int(BLOB[7:9], 16))
    assert source.confirmed_lately([BLOB], 600) == set()


async def test_small_files_reach_their_owners_and_readers_in_batches(tmp_path, monkeypatch):
    monkeypatch.delattr(PeerSource, "fetch")  # Nothing can be fetched singly.
    async with storage_lab(tmp_path, 3) as lab:
        writer, *others = lab.hosts
        blobs = writer.write(4 * BATCH_BLOBS_MAX)
        assert await writer.copies.secure(blobs=blobs) == []
        for host in others:
            assert host.fetcher.statistics().batches <= 4
            await host.fetcher.fetch_all(dict.fromkeys(blobs, 2_000))
            assert host.fetcher.statistics().batches <= 8
