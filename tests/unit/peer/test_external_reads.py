"""A guest reads what only the lab's bucket or NAS has, through a host of the lab."""

import errno
import os
from contextlib import asynccontextmanager

import msgspec
import pytest

from hostd.errors import BlobCorruptError, BlobMissingError, InvalidError
from hostd.fs import CAS, DirectorySource, ImageStore
from hostd.fs.arrival import have_index
from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.fs.fetching.away import HolderAwayError
from hostd.ids import digest
from hostd.peer import external_reads
from hostd.peer.bulk import Part
from hostd.peer.external_reads import ExternalReads, ExternalSource
from tests.support.sites import site

ABSENT = digest("0" * 64)


class Unmounted(DirectorySource):
    async def fetch(self, *_, **__):
        raise OSError(errno.EIO, "it is not mounted")


@asynccontextmanager
async def lab_with_nas(top, *mounts):
    """Yield the NAS, the lab's hosts and the guest."""
    nas = CAS(top / "nas/cas")
    async with site(top, lab=len(mounts), guests=1) as (*lab, guest):
        for host, mount in zip(sorted(lab, key=lambda each: each.id), mounts, strict=True):
            ExternalReads([mount(nas.objects)], 120.0).offer(host.peers)
        guest.fetcher.sources = [*guest.fetcher.sources, ExternalSource(guest.peers)]
        yield nas, lab, guest


@pytest.mark.parametrize("size", [0, 2_000, 600_000, BIG_BLOB_MIN, BIG_BLOB_MIN + 5])
async def test_a_guest_gets_a_blob_of_the_nas_and_the_lab_stores_nothing(tmp_path, size):
    async with lab_with_nas(tmp_path, DirectorySource) as (nas, (lab,), guest):
        name = nas.put_bytes(content := os.urandom(size))
        await guest.fetcher.fetch(name)
        assert guest.cas.read(name) == content
        assert list(lab.cas) == []
        assert lab.sent_to(guest) < 1.01 * size + 10_000


async def test_small_blobs_of_the_nas_come_compressed_in_one_batch(tmp_path):
    async with lab_with_nas(tmp_path, DirectorySource) as (nas, (lab,), guest):
        contents = [b"%d" % number * 100_000 for number in range(40)]
        blobs = [(nas.put_bytes(each, sync=False), len(each)) for each in contents]
        await guest.fetcher.fetch_many([(ABSENT, 1), *blobs])
        assert [guest.cas.read(name) for name, _ in blobs] == contents
        assert lab.sent_to(guest) < sum(map(len, contents)) / 20


async def test_a_guest_gets_an_image_that_only_the_nas_has(tmp_path):
    async with lab_with_nas(tmp_path, DirectorySource) as (nas, _, guest):
        file = nas.put_bytes(os.urandom(2_000))
        images = ImageStore(nas, tmp_path / "nas/images")
        image = images.source_index([("/data", file, 0o644, "file", None)])
        await have_index(guest.images, guest.fetcher, image)
        assert file in guest.images.blobs(image)


async def test_a_host_that_cannot_read_the_nas_is_passed_over(tmp_path):
    async with lab_with_nas(tmp_path, Unmounted, DirectorySource) as (nas, _, guest):
        await guest.fetcher.fetch(name := nas.put_bytes(b"content"))
        assert guest.cas.read(name) == b"content"


async def test_a_nas_that_is_away_is_named_and_its_content_is_not_called_lost(tmp_path):
    async with lab_with_nas(tmp_path, Unmounted) as (nas, _, guest):
        with pytest.raises(HolderAwayError) as raised:
            await guest.fetcher.fetch(nas.put_bytes(b"content"))
        assert raised.value.holders == [f"directory {nas.objects}"]


async def test_lost_and_damaged_blobs_are_reported_as_such(tmp_path):
    async with lab_with_nas(tmp_path, DirectorySource) as (nas, _, guest):
        with pytest.raises(BlobMissingError):
            await guest.fetcher.fetch(ABSENT)
        name = nas.put_bytes(b"content")
        nas.path(name).chmod(0o644)
        nas.path(name).write_bytes(b"damaged")
        with pytest.raises(BlobCorruptError):
            await guest.fetcher.fetch(name)


@pytest.mark.parametrize(
    "parts",
    [[Part("../marker")], [Part(ABSENT, 0, 2**40)], [Part(ABSENT, -1, 1)], [Part(ABSENT)] * 65],
    ids=["no digest", "too long", "negative", "too many"],
)
async def test_a_bad_request_is_refused(tmp_path, parts):
    async with lab_with_nas(tmp_path, DirectorySource) as (_, (lab,), guest):
        channel = guest.peers.open(lab.id, external_reads.READ)
        channel.send_nowait(msgspec.msgpack.encode(parts))
        with pytest.raises(InvalidError):
            await channel.receive()
