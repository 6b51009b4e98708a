"""A bucket that keeps content: what hosts lost comes back from it. On moto's S3 server."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import boto3
import pytest

from hostd.cloud.buckets.blob_bucket import BlobBucket, options_of
from hostd.errors import BlobMissingError
from hostd.fs import CAS, Fetcher, ImageStore
from hostd.fs.arrival import have_index
from hostd.ids import Digest, ImageId
from tests.fakes.s3 import empty_s3
from tests.support.storage_hosts import Named, storage_of

KEYS = {"AWS_ACCESS_KEY_ID": "user", "AWS_SECRET_ACCESS_KEY": "secret", "HOME": "/"}
LARGE = bytes(range(256)) * 20_000


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with empty_s3() as url:
        make_bucket(url)
        yield url


def make_bucket(url: str) -> None:
    client = boto3.client(
        "s3",
        endpoint_url=url,
        region_name="us-east-1",
        aws_access_key_id="user",
        aws_secret_access_key="secret",
    )
    client.create_bucket(Bucket="lab")
    client.close()


class Host:
    """The content of one host, and its own view of the bucket."""

    def __init__(
        self, directory: Path, endpoint: str, *, bucket: str = "lab", counts: bool
    ) -> None:
        self.cas = CAS(directory / "cas")
        self.images = ImageStore(self.cas, directory / "images")
        options = options_of(f"s3://{bucket}/{directory.parent.name}", endpoint, KEYS)
        self.bucket = BlobBucket(options, self.cas, self.images)
        self.fetcher = Fetcher(self.cas, [self.bucket], 20)
        self.bucket.role, self.named = "replica" if counts else "extra", Named()
        self.storage = storage_of(self.images, self.fetcher, named=self.named, external=self.bucket)
        self.copies = self.storage.copies

    async def have_blob(self, d: Digest) -> None:
        await self.fetcher.fetch(d)

    async def complete_image(self, image: ImageId) -> None:
        for d in self.images.blobs(image):
            await self.fetcher.fetch(d)


async def test_another_host_gets_images_and_blobs_from_the_bucket(
    tmp_path: Path, endpoint: str
) -> None:
    one = Host(tmp_path / "one", endpoint, counts=True)
    large = one.cas.put_bytes(LARGE)
    image = one.images.source_index([("/data", large, 0o644, "file", None)])
    blob = await one.copies.put(b"a result" * 500)
    assert await one.copies.secure(images=[image]) == []

    two = Host(tmp_path / "two", endpoint, counts=False)
    assert await two.bucket.confirm([blob, large]) == {blob, large}
    assert await two.copies.get(blob) == b"a result" * 500
    await have_index(two.images, two.fetcher, image)
    await two.complete_image(image)
    assert two.cas.read(large) == LARGE
    with pytest.raises(BlobMissingError):
        await two.have_blob(Digest("blake3:" + "0" * 64))


async def test_what_the_state_names_comes_to_the_bucket_in_the_background(
    tmp_path: Path, endpoint: str
) -> None:
    host = Host(tmp_path / "one", endpoint, counts=False)
    old = host.cas.put_bytes(b"from before" * 500)

    host.named.blobs = {old, await host.copies.put(b"new" * 500)}
    await host.storage.repair.repair_once(await host.storage.counter.count())
    assert await host.bucket.confirm(host.named.blobs) == host.named.blobs


async def test_a_bucket_that_counts_and_refuses_is_told(tmp_path: Path, endpoint: str) -> None:
    host = Host(tmp_path / "one", endpoint, bucket="absent", counts=True)
    blob = host.cas.put_bytes(b"lost?" * 500)
    (error,) = await host.copies.secure(blobs=[blob])
    assert "bucket absent took no copy" in str(error)
