"""A reader whose copy is rotten turns to the other holder, and a rotten copy stops counting.

The bytes rot below the file system of a running host, so that only hashing can find it.
"""

import hashlib
import io
import os
import tarfile

import pytest
from blake3 import blake3

import hostd
from tests.cluster.lab import wait_for
from tests.support.rot import (
    CHUNKED,
    MEDIUM,
    SMALL,
    checks,
    import_rotten_image,
    put,
    put_rotten,
    read,
    rot,
)
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]

each_size = pytest.mark.parametrize("size", [SMALL, MEDIUM, CHUNKED])


@pytest.fixture(scope="module")
def lab():
    with SmallLab(2, disks={1: 400, 2: 400}) as running:
        running.wait_for_copies()
        yield running


@each_size
def test_get_turns_to_the_other_holder(lab, size, tmp_path):
    volume, content = put_rotten(lab, size)

    lab.ctl("volume", "get", volume, "model", tmp_path / "back")

    assert (tmp_path / "back").read_bytes() == content
    assert checks(lab)["damaged_copies"]["status"] == "warn"


@each_size
def test_a_range_is_hashed_too(lab, size):
    volume, content = put_rotten(lab, size)
    start = size // 2 // 4096 * 4096
    opened = hostd.Volume.from_name(volume, client=lab.host(1).client())

    assert opened.read_range("model", start, 100) == content[start : start + 100]


@each_size
def test_a_host_that_sent_rotten_bytes_stops_counting_as_a_holder(lab, size, tmp_path):
    volume = put(lab, content := os.urandom(size))
    rot(lab, 2, content)
    lab.blob_path(1, content).unlink()

    assert lab.try_ctl("volume", "get", volume, "model", tmp_path / "back").returncode != 0

    assert f"volume {volume}" in checks(lab)["content"]["found"]


def test_job_get_turns_to_the_other_holder(lab, tmp_path):
    job = lab.job(1, f"head -c {MEDIUM} /dev/urandom > model").split()[0]
    lab.ctl("attach", job)
    lab.ctl("job", "get", job, "--to", tmp_path / "before")
    content = (tmp_path / "before/model").read_bytes()
    wait_for("both copies", lambda: lab.holders(content) == [1, 2])
    rot(lab, 1, content)

    lab.ctl("job", "get", job, "--to", tmp_path / "after")

    assert (tmp_path / "after/model").read_bytes() == content


def test_a_large_value_without_a_chunk_list_turns_to_the_other_holder(lab):
    client, content = lab.host(1).client(), os.urandom(CHUNKED)
    client.put_blob(f"sha256:{hashlib.sha256(content).hexdigest()}", content)
    wait_for("both copies", lambda: lab.holders(content) == [1, 2])
    rot(lab, 1, content)

    assert client.get_blob(f"blake3:{blake3(content).hexdigest()}") == content


def test_an_exported_image_has_the_other_holders_bytes(lab, tmp_path):
    content = import_rotten_image(lab, "exported")

    lab.ctl("image", "export", "--files", "exported", tmp_path / "files.tar")

    with tarfile.open(fileobj=io.BytesIO((tmp_path / "files.tar").read_bytes())) as archive:
        assert archive.extractfile("weights").read() == content


@pytest.mark.parametrize("damage", ["rotten", "cut short"])
def test_put_sends_a_file_again_whose_only_copy_is_damaged_on_another_host(lab, damage):
    put(lab, content := os.urandom(400_000))
    if damage == "rotten":
        rot(lab, 2, content)
    else:
        os.truncate(lab.blob_path(2, content), 1000)
    lab.blob_path(1, content).unlink()

    assert read(lab, put(lab, content)) == content
