"""A guest that reaches the lab's bucket reads from there, at addresses that the lab signs."""

import os
import socket
from contextlib import asynccontextmanager, nullcontext
from urllib.parse import parse_qsl, urlsplit

import pytest

from hostd.cloud.buckets.blob_bucket import BlobBucket, open_blob_place
from hostd.cloud.buckets.blob_place import path_of
from hostd.errors import InvalidError
from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.ids import digest
from hostd.peer import signed_reads
from hostd.peer.signed_reads import SIGN, Addresses, Blobs, SignedSource, offer_addresses
from tests.support.rude_bucket import ADDRESS, KEYS, RudeBucket
from tests.support.sites import site

SECRET = "the-secret-key-of-the-lab"


@pytest.fixture(autouse=True)
def _patient_guests(monkeypatch):
    monkeypatch.setattr(signed_reads, "CONNECT_S", 120)
    monkeypatch.setattr(signed_reads, "SILENCE_S", 120)


@pytest.fixture
def bucket():
    with RudeBucket() as server:
        yield server


@asynccontextmanager
async def lab_and_guest(top, address, endpoint=""):
    async with site(top, guests=1) as (lab, guest):
        place = open_blob_place(address, endpoint, {**KEYS, "AWS_SECRET_ACCESS_KEY": SECRET})
        offer_addresses(lab.peers, BlobBucket(address, place, lab.images).signed_address)
        near, far = guest.fetcher.sources
        guest.fetcher.sources = [near, source := SignedSource(guest.peers), far]
        try:
            yield lab, guest
        finally:
            await source.close()


def put(lab, bucket, size):
    name = lab.cas.put_bytes(content := os.urandom(size), sync=False)
    bucket.objects[f"hostd/{path_of(name)}"] = content
    return name


async def test_content_comes_from_the_bucket_and_spares_the_uplink(tmp_path, bucket):
    async with lab_and_guest(tmp_path, ADDRESS, bucket.url) as (lab, guest):
        await guest.fetcher.fetch(put(lab, bucket, 2_000_000))
        await guest.fetcher.fetch(put(lab, bucket, BIG_BLOB_MIN + 5))
        await guest.fetcher.fetch_all({put(lab, bucket, 50_000): 50_000 for _ in range(70)})
        assert set(map(guest.cas.read, guest.cas)) >= set(bucket.objects.values())
        assert lab.sent_to(guest) < 100_000


@pytest.mark.parametrize("fault", ["lacking", "damaged", "refusing", "cutting"])
async def test_what_the_bucket_does_not_deliver_comes_from_the_lab(tmp_path, bucket, fault):
    async with lab_and_guest(tmp_path, ADDRESS, bucket.url) as (lab, guest):
        names = [put(lab, bucket, 9_000) for _ in range(3)]
        if fault == "lacking":
            bucket.objects.clear()
        elif fault == "damaged":
            bucket.objects = dict.fromkeys(bucket.objects, b"other bytes")
        with bucket.being(fault) if fault in ("refusing", "cutting") else nullcontext():
            for name in names:
                await guest.fetcher.fetch(name)
        assert list(map(guest.cas.read, names)) == list(map(lab.cas.read, names))
        assert len(bucket.requests) == (3 if fault == "lacking" else 1)


def problem_of(guest):
    return guest.fetcher.sources[1].problem


async def test_a_guest_knows_why_the_bucket_refuses_until_it_reads_again(tmp_path, bucket):
    async with lab_and_guest(tmp_path, ADDRESS, bucket.url) as (lab, guest):
        with bucket.being("refusing"):
            await guest.fetcher.fetch(put(lab, bucket, 9_000))
        assert problem_of(guest) == "127.0.0.1 answered with status 503 (ServiceUnavailable)"
        guest.fetcher.sources[1]._paused_until_s = 0
        await guest.fetcher.fetch(put(lab, bucket, 9_000))
        assert problem_of(guest) == ""


async def test_a_guest_that_cannot_reach_the_bucket_reads_from_the_lab(tmp_path):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        endpoint = f"http://127.0.0.1:{closed.getsockname()[1]}"
        async with lab_and_guest(tmp_path, ADDRESS, endpoint) as (lab, guest):
            await guest.fetcher.fetch(name := lab.cas.put_bytes(b"content"))
            assert guest.cas.read(name) == b"content"
            assert problem_of(guest) == "127.0.0.1 cannot be reached from there"


async def test_an_address_is_for_one_object_and_five_minutes_and_hides_the_key(tmp_path, bucket):
    async with lab_and_guest(tmp_path, ADDRESS, bucket.url) as (lab, guest):
        name = digest("ab" * 32)
        (url,) = (await guest.peers.request(lab.id, SIGN, Blobs([name]), Addresses)).urls
        assert urlsplit(url).path == f"/lab/hostd/{path_of(name)}"
        assert dict(parse_qsl(urlsplit(url).query))["X-Amz-Expires"] == "300"
        assert SECRET not in url
        with pytest.raises(InvalidError):
            await guest.peers.request(lab.id, SIGN, Blobs(["../backups/state"]), Addresses)


async def test_a_nas_has_no_addresses(tmp_path):
    async with lab_and_guest(tmp_path, str(tmp_path / "nas")) as (lab, guest):
        answer = await guest.peers.request(lab.id, SIGN, Blobs([digest("ab" * 32)]), Addresses)
        assert answer.urls == []
        await guest.fetcher.fetch(lab.cas.put_bytes(b"content"))
        assert problem_of(guest) == ""
