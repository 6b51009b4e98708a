"""No rotten byte leaves a lab of one host, and no upload is acknowledged because of a rotten copy.

The bytes rot below the file system of a running host, so that only hashing can find it.
"""

import hashlib
import json
import os
import subprocess

import pytest

import hostd
from hostd.errors import Error
from hostd.sdk.filesystem import VolumeFileSystem
from tests.support.programs import require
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
    with SmallLab(1, disks={1: 500}) as running:
        yield running


@each_size
def test_get_of_the_only_copy_fails_with_the_files_name_and_leaves_no_file(lab, size, tmp_path):
    volume, _ = put_rotten(lab, size)

    done = lab.try_ctl("volume", "get", volume, "model", tmp_path / "back")

    assert done.returncode != 0
    assert "file model is lost or damaged" in done.stderr
    assert not (tmp_path / "back").exists()
    assert f"volume {volume}" in checks(lab)["content"]["found"]


def test_the_export_of_a_damaged_image_leaves_no_archive(lab, tmp_path):
    import_rotten_image(lab, "damaged")

    done = lab.try_ctl("image", "export", "--files", "damaged", tmp_path / "files.tar")

    assert done.returncode != 0
    assert list(tmp_path.iterdir()) == []


def test_fsspec_keeps_the_local_file_when_its_download_fails(lab, tmp_path):
    volume, _ = put_rotten(lab, CHUNKED)
    (tmp_path / "model").write_text("the earlier model")
    files = VolumeFileSystem(client=lab.host(1).client(), skip_instance_cache=True)

    with pytest.raises(Error):
        files.get(f"{volume}/model", str(tmp_path / "model"))

    assert {e.name: e.read_text() for e in tmp_path.iterdir()} == {"model": "the earlier model"}


@each_size
def test_put_sends_a_file_again_whose_only_copy_is_rotten(lab, size):
    first, content = put_rotten(lab, size)

    second = put(lab, content)

    assert read(lab, second) == content
    assert read(lab, first) == content


def test_a_commit_that_names_a_truncated_upload_is_refused(lab):
    client, content = lab.host(1).client(), os.urandom(SMALL)
    client.put_blob(name := f"sha256:{hashlib.sha256(content).hexdigest()}", content)
    os.truncate(lab.blob_path(1, content), 2000)
    volume = hostd.Volume.from_name("refusing", create_if_missing=True, client=client)

    with pytest.raises(Error, match="was not uploaded"):
        volume.put([{"path": "model", "digest": name, "size_bytes": SMALL}], force=True)


def test_submit_sends_an_unchanged_file_again_whose_only_copy_is_rotten(lab):
    (project := lab.work / "project").mkdir()
    (project / "data").write_bytes(content := os.urandom(SMALL))
    words = ("submit", "--wait", "--image", "box", "--cpu", "0.1", "--", "sha256sum", "data")
    lab.host(1).hostctl(*words, cwd=project, timeout_s=300)
    rot(lab, 1, content)

    again = lab.host(1).hostctl(*words, cwd=project, timeout_s=300)

    assert hashlib.sha256(content).hexdigest() in again.stdout


def test_a_job_that_writes_equal_bytes_replaces_the_rotten_copy(lab):
    content = b"".join(b"%d\n" % number for number in range(1, 50_001))
    put(lab, content)
    rot(lab, 1, content)
    lab.ctl("volume", "create", "written")

    lab.job(1, "seq 50000 > /v/model", "--volume", "written:/v", "--wait")

    assert read(lab, "written") == content


@pytest.mark.parametrize("method", ["PUT", "POST"])
def test_an_upload_with_a_wrong_hash_is_the_clients_fault(lab, method):
    name = f"sha256:{hashlib.sha256(b'announced').hexdigest()}"
    line = json.dumps({"digest": name, "size_bytes": 4}).encode() + b"\n"
    path, body = (f"/blobs/{name}", b"sent") if method == "PUT" else ("/blobs", line + b"sent")
    curl = [require("curl"), "-s", "-w", "\n%{http_code}", "--unix-socket", lab.host(1).socket]

    answer = subprocess.check_output(
        [*curl, "-X", method, "--data-binary", "@-", f"http://localhost/api/v1{path}"],
        input=body,
        timeout=60,
    )

    problem, status = answer.rsplit(b"\n", 1)
    assert status == b"422"
    assert json.loads(problem)["code"] == "blob_corrupt"


def test_importing_an_image_again_replaces_its_rotten_file(lab, tmp_path):
    content = import_rotten_image(lab, "imported")

    lab.ctl("image", "import", lab.work / "imported", "--name", "again")

    assert lab.blob_path(1, content).read_bytes() == content
