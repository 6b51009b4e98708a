"""Buckets as directories: a real FUSE mount on moto's S3 server."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import boto3
import pytest

from hostd.cloud.buckets.bucket_mounts import BucketMounts
from hostd.errors import ContainerStartError
from tests.fakes.s3 import empty_s3

pytestmark = pytest.mark.root
KEYS = {"AWS_ACCESS_KEY_ID": "user", "AWS_SECRET_ACCESS_KEY": "secret"}


@pytest.fixture(scope="module")
def endpoint():
    with empty_s3() as address:
        yield address


@pytest.fixture(scope="module")
def s3(endpoint):
    client = boto3.client(
        "s3", endpoint_url=endpoint, region_name="us-east-1",
        aws_access_key_id="user", aws_secret_access_key="secret",
    )  # fmt: skip
    client.create_bucket(Bucket="lab")
    client.put_object(Bucket="lab", Key="in/data/a.txt", Body=b"from s3")
    client.put_object(Bucket="lab", Key="outside", Body=b"-")
    yield client
    client.close()


@pytest.fixture
async def mounts():
    run_dir = Path(tempfile.mkdtemp(prefix="hostd-t-", dir="/run"))
    made = BucketMounts(run_dir)
    made.start()
    yield made
    await made.close()
    assert str(run_dir) not in Path("/proc/self/mountinfo").read_text()
    shutil.rmtree(run_dir)


def use(top: Path, s3) -> None:
    """What programs do with files."""
    assert (top / "data" / "a.txt").read_text() == "from s3"
    big = os.urandom(12 << 20)
    (top / "big").write_bytes(big)
    assert s3.head_object(Bucket="lab", Key="in/big")["ContentLength"] == len(big)
    assert (top / "big").read_bytes() == big
    with (top / "big").open("rb") as file:
        file.seek(-5, os.SEEK_END)
        assert file.read() == big[-5:]
    with (top / "data" / "a.txt").open("a") as file:
        file.write(" and here")
    (top / "data" / "a.txt").rename(top / "data" / "b.txt")
    assert (top / "data" / "b.txt").read_text() == "from s3 and here"
    assert os.listdir(top / "data") == ["b.txt"]
    (top / "new" / "deep").mkdir(parents=True)
    with pytest.raises(OSError, match="not empty"):
        (top / "new").rmdir()
    subprocess.run(["mv", top / "data", top / "new" / "moved"], check=True)
    assert sorted(p.name for p in top.rglob("*")) == ["b.txt", "big", "deep", "moved", "new"]
    shutil.rmtree(top / "new")
    (top / "big").unlink()
    assert os.listdir(top) == []


async def test_bucket_is_read_and_written_like_a_directory(mounts, s3, endpoint):
    import asyncio

    options = {"bucket": "lab", "endpoint_url": endpoint, "key_prefix": "in/", "env": KEYS}
    top = await mounts.mount(options)
    assert await mounts.mount(options) == top
    await asyncio.to_thread(use, top, s3)
    await mounts.release(top)
    assert top.exists()
    await mounts.release(top)
    assert not top.exists()
    keys = [each["Key"] for each in s3.list_objects_v2(Bucket="lab")["Contents"]]
    assert keys == ["outside"]


async def test_what_cannot_be_mounted_says_why(mounts, s3, endpoint):
    with pytest.raises(
        ContainerStartError, match="bucket nowhere cannot be mounted: .*NoSuchBucket"
    ):
        await mounts.mount({"bucket": "nowhere", "endpoint_url": endpoint, "env": KEYS})
