"""A rotten file in the directory that holds the lab's only copies is found, and can be replaced."""

import os

import pytest
from blake3 import blake3

from tests.cluster.lab import wait_for
from tests.support.rot import CHUNKED, MEDIUM, SMALL, checks, read
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]


@pytest.fixture(scope="module")
def nas(tmp_path_factory):
    return tmp_path_factory.mktemp("nas")


@pytest.fixture(scope="module")
def lab(nas):
    with SmallLab(1, settings={"peer.bucket": nas, "peer.bucket_owns": "true"}) as running:
        wait_for("the directory is used", lambda: "are in " in checks(running)["copies"]["found"])
        yield running


def put(lab, content):
    name = f"v{os.urandom(4).hex()}"
    (lab.work / "model").write_bytes(content)
    lab.ctl("volume", "create", name)
    lab.ctl("volume", "put", name, "model", "model")
    lab.blob_path(1, content).unlink(missing_ok=True)  # The host's copy is only a cache.
    return name


def put_rotten(lab, nas, size):
    volume = put(lab, content := os.urandom(size))
    digits = blake3(content).hexdigest()
    (nas / "blobs" / digits[:2] / digits[2:]).write_bytes(content[:-8] + bytes(8))
    return volume, content


@pytest.mark.parametrize("size", [SMALL, MEDIUM, CHUNKED])
def test_cluster_check_names_what_a_download_has_found_rotten(lab, nas, size, tmp_path):
    volume, _ = put_rotten(lab, nas, size)

    assert lab.try_ctl("volume", "get", volume, "model", tmp_path / "back").returncode != 0

    assert not (tmp_path / "back").exists()
    wait_for("the loss", lambda: f"volume {volume}" in checks(lab)["content"]["found"])


@pytest.mark.parametrize("size", [SMALL, MEDIUM])
def test_put_sends_the_file_again_and_the_directory_gets_it(lab, nas, size):
    _, content = put_rotten(lab, nas, size)

    assert read(lab, put(lab, content)) == content
