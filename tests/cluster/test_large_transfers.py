"""Files that are larger than the leader's disk pass through it in both directions."""

import hashlib
import json
import os
import signal
import subprocess
import sys
import tarfile

import pytest

import hostd
from hostd.errors import InvalidError, StorageFullError
from hostd.sdk.transfer.resuming import resumed_chunks
from hostd.sdk.transfer.volume_reader import VolumeReader
from tests.cluster.lab import wait_for
from tests.support.small_lab import MIB, SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]
LEADER_MIB = 120
LARGE = (LEADER_MIB + 5) * MIB


@pytest.fixture(scope="module")
def lab():
    with SmallLab(3, disks={1: LEADER_MIB, 2: 2_000, 3: 2_000}) as running:
        running.wait_safe()
        running.wait_for_copies()
        yield running


@pytest.fixture(scope="module")
def data(lab):
    """The directory that the volume ``set`` holds."""
    files = lab.data_set("set", [LARGE, 3 * MIB, 0, *[100, 5_000] * 150])
    lab.ctl("volume", "create", "set")
    lab.ctl("volume", "put", "set", files)
    return files


def sums(directory):
    return {e.name: hashlib.sha256(e.read_bytes()).hexdigest() for e in directory.iterdir()}


def test_a_large_upload_has_two_copies_and_none_on_the_leader(lab, data):
    assert lab.leader() is lab.host(1)
    assert lab.holders((data / "shard-0000").read_bytes()) == [2, 3]


def test_a_download_through_another_host_leaves_no_third_copy(lab, data):
    lab.host(2).hostctl("volume", "get", "set", "set", str(lab.work / "got")).check_returncode()
    assert sums(lab.work / "got") == sums(data)
    stored = (each for each in data.iterdir() if each.stat().st_size > 1_024)
    assert {len(lab.holders(each.read_bytes())) for each in stored} == {2}


def test_a_range_of_a_file_elsewhere_is_read(lab, data):
    reader = VolumeReader(hostd.Volume.from_name("set", client=lab.host(1).client()))
    start, expected = 100 * MIB - 5, (data / "shard-0000").read_bytes()
    assert reader.read("set/shard-0000", start, 10) == expected[start : start + 10]


def test_a_job_gets_code_that_the_leader_lacks(lab, data):
    place = ("--image", "box", "--cpu", "0.1", "--host", lab.id(2), "--wait")
    project = lab.data_set("project", [3 * MIB, *[100, 30_000] * 100])
    script = f"sha256sum shard-0000 | grep {sums(project)['shard-0000']}"
    for _ in range(2):
        done = lab.host(1).hostctl("submit", *place, "--", "sh", "-c", script, cwd=project)
        assert done.returncode == 0, done.stderr


def test_a_build_copies_files_that_the_leader_has_dropped(lab):
    context = lab.data_set("context", [2 * MIB] * 3)
    (context / "Dockerfile").write_text("FROM box\nCOPY . /files\n")
    lab.ctl("build", context, "--name", "copied")
    lab.ctl("image", "export", "copied", lab.work / "copied.tar", "--files")
    with tarfile.open(lab.work / "copied.tar") as archive:
        content = archive.extractfile("files/shard-0002").read()
    assert content == (context / "shard-0002").read_bytes()


def test_an_image_larger_than_the_leader_is_imported_and_exported(lab, data):
    lab.ctl("image", "import", data, "--name", "large")
    lab.ctl("image", "export", "large", lab.work / "large.tar", "--files")
    with tarfile.open(lab.work / "large.tar") as archive:
        found = hashlib.file_digest(archive.extractfile("shard-0000"), "sha256").hexdigest()
    assert found == sums(data)["shard-0000"]


def test_a_slow_copy_outlasts_the_timeout_through_another_host(lab):
    content = os.urandom(6 * MIB)
    path = f"/api/v1/blobs/sha256:{hashlib.sha256(content).hexdigest()}"
    lab.throttle(3, 6)
    try:
        b"".join(lab.host(2).client().chunks("PUT", path, content, timeout=5))
    finally:
        lab.throttle(3, None)
    assert len(lab.holders(content)) == 2


def test_an_upload_without_room_is_refused_at_its_start(lab):
    endless = iter(lambda: bytes(MIB), None)
    with pytest.raises(StorageFullError, match="the lab is full"):
        lab.host(2).client().upload(
            f"/api/v1/blobs/sha256:{'0' * 64}", endless, 2**40, method="PUT"
        )


def on_a_laptop(lab, user, code):
    """Run Python with a new user's ``client``, over TLS, and return all that it prints."""
    lab.api("POST", "/users", {"name": user, "role": "user"})
    env = {**lab.access(), "HOSTD_TOKEN": lab.api("POST", "/tokens", {"user": user})["token"]}
    program = f"from hostd.sdk.client import Client; client = Client.from_env(); {code}"
    command = [*lab.outside, sys.executable, "-c", program]
    done = subprocess.run(
        command, env={**os.environ, **env}, capture_output=True, text=True, timeout=300
    )
    return done.stdout + done.stderr


def test_a_relayed_upload_belongs_to_its_sender_alone(lab):
    file = lab.data_set("private", [40 * MIB]) / "shard-0000"
    name = f"sha256:{sums(file.parent)[file.name]}"
    ask = f"print(client.request('POST', '/api/v1/blobs/missing', dict(digests=['{name}'])))"
    assert (
        on_a_laptop(lab, "ada", f"client.put_blob('{name}', '{file}'); {ask}")
        == "{'missing': []}\n"
    )
    assert on_a_laptop(lab, "bob", ask) == f"{{'missing': ['{name}']}}\n"


def test_a_refusal_reaches_a_laptop_that_is_still_sending(lab):
    code = "client.upload('/api/v1/blobs', iter(lambda: bytes(2**18), None), 2**40)"
    assert "the lab is full" in on_a_laptop(lab, "cy", code)


def test_a_workspace_moves_although_its_last_copy_is_slow(lab):
    def run(line):
        started = json.loads(lab.ctl("--json", "workspace", "start", "desk"))
        return lab.ctl("exec", started["container_id"], "sh", "-ec", line)

    lab.ctl("workspace", "create", "desk", "--image", "box", "--host", lab.id(2))
    lab.throttle(3, 8)
    try:
        before = run(f"cd; head -c {20 * MIB} /dev/urandom >model; sha256sum model")
        lab.ctl("workspace", "move", "desk", lab.id(3))
    finally:
        lab.throttle(3, None)
    assert run("cd; sha256sum model") == before
    lab.ctl("workspace", "stop", "desk")


def test_a_download_goes_on_when_one_holder_freezes(lab, data):
    volume = hostd.Volume.from_name("set", client=lab.host(1).client())
    chunks = resumed_chunks(volume._client, volume._path("content?path=set/shard-0000"))
    found = hashlib.sha256(next(chunks))
    lab.host(3).process.send_signal(signal.SIGSTOP)
    try:
        for chunk in chunks:
            found.update(chunk)
    finally:
        lab.host(3).process.send_signal(signal.SIGCONT)
    assert found.hexdigest() == sums(data)["shard-0000"]
    lab.wait_for_copies()


def test_an_upload_does_not_wait_for_ever_for_a_frozen_owner(lab):
    files = lab.data_set("frozen", [40 * MIB])
    lab.ctl("volume", "create", "frozen")
    lab.host(3).process.send_signal(signal.SIGSTOP)
    try:
        lab.ctl("volume", "put", "frozen", files)
    finally:
        lab.host(3).process.send_signal(signal.SIGCONT)
    assert 2 in lab.holders((files / "shard-0000").read_bytes())
    lab.wait_for_copies()


def test_an_upload_resumes_under_another_leader(lab):
    content, client = os.urandom(LARGE), lab.host(1).client()
    path = f"/api/v1/blobs/sha256:{hashlib.sha256(content).hexdigest()}"

    def kept():
        return client.request("GET", f"{path}/unfinished")["size_bytes"]

    def interrupted():
        yield content[: 60 * MIB]
        wait_for("most of it has arrived", lambda: kept() > 50 * MIB)
        raise InvalidError("the laptop was closed")

    with pytest.raises(InvalidError):
        client.upload(f"{path}?offset=0", interrupted(), LARGE, method="PUT")
    before = lab.leader()
    lab.api("PUT", "/cluster/leader", {})
    wait_for("another host leads", lambda: lab.leader() is not before)
    offset = wait_for("the part is found", kept)
    assert offset > 50 * MIB
    client.upload(f"{path}?offset={offset}", iter([content[offset:]]), LARGE - offset, method="PUT")
    assert lab.holders(content) == [2, 3]
