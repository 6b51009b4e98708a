"""The host that a client has reached sends its download, and the leader only describes the files.

The largest file fits neither on the leader nor on host 4, which the client has reached. So it lies
on hosts 2 and 3, and whatever the leader sends of it shows on the leader's link.
"""

import io
import json
import os
import re
import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from blake3 import blake3

import hostd
from hostd.errors import NotFoundError
from hostd.sdk.client import Client
from tests.cluster.lab import wait_for
from tests.support.small_lab import MIB, SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]

DISK_MIB = 100
SIZES = [(DISK_MIB + 1) * MIB, 3 * MIB, 5_000, 100, 0]


@pytest.fixture(scope="module")
def lab():
    with SmallLab(4, disks={1: DISK_MIB, 4: DISK_MIB}) as running:
        running.wait_for_copies()
        running.ctl("volume", "create", "set")
        yield running


@pytest.fixture(scope="module")
def data(lab):
    """The directory that the volume holds."""
    files = lab.data_set("set", SIZES)
    lab.ctl("volume", "put", "set", files)
    assert lab.holders(largest(files)) == [2, 3]
    return files


def largest(files):
    return (files / "shard-0000").read_bytes()


def contents(directory):
    return {each.name: blake3(each.read_bytes()).digest() for each in directory.iterdir()}


def sent_bytes(lab, number):
    table = Path(f"/proc/{lab.host(number).process.pid}/net/dev").read_text()
    return int(table.partition("eth0:")[2].split()[8])


def received_bytes(lab, number):
    table = Path(f"/proc/{lab.host(number).process.pid}/net/dev").read_text()
    return int(table.partition("eth0:")[2].split()[0])


def download(lab, data):
    """Fetch the directory through host 4, and return what has arrived."""
    target = data.with_suffix(".got")
    shutil.rmtree(target, ignore_errors=True)
    done = lab.host(4).hostctl("volume", "get", "set", data.name, str(target))
    assert done.returncode == 0, done.stderr
    return contents(target)


def test_the_bytes_do_not_pass_the_leader(lab, data):
    assert lab.leader() is lab.host(1)
    before = sent_bytes(lab, 1)
    assert download(lab, data) == contents(data)
    assert sent_bytes(lab, 1) - before < SIZES[0] / 2


def test_a_range_and_a_refusal_arrive_as_from_the_leader(lab, data):
    volume = lab.ctl("volume", "show", "set", "-o", "json")
    route = f"/api/v1/volumes/{json.loads(volume)['id']}/content?path={data.name}"
    client, start = lab.host(4).client(), 4 * MIB - 3
    part = b"".join(client.chunks("GET", f"{route}/shard-0000&offset={start}&length=9"))
    assert part == largest(data)[start : start + 9]
    with pytest.raises(NotFoundError):
        list(client.chunks("GET", f"{route}/absent"))


def test_a_damaged_copy_is_not_served(lab):
    data = lab.data_set("rotten", SIZES[:1])  # The other tests need whole copies.
    lab.ctl("volume", "put", "set", data)
    assert download(lab, data)  # Host 4 has the right chunk list from here on.
    for number, offset in ((2, 5 * MIB), (3, 9 * MIB)):
        with lab.blob_path(number, largest(data)).open("r+b") as file:
            file.seek(offset)
            file.write(b"rot")
    assert download(lab, data) == contents(data)


@pytest.mark.long
@pytest.mark.parametrize("number", [2, 4], ids=["its host has room", "its host has none"])
def test_the_upload_of_a_job_does_not_pass_the_leader(lab, number):
    job = lab.job(number, "echo $HOSTD_TOKEN; sleep 600").split()[0]
    [credential] = wait_for("its credential", lambda: re.findall(r"hc_\S+", lab.ctl("logs", job)))
    before = received_bytes(lab, 1)
    with closing(Client(socket_path=str(lab.host(number).socket), token=credential)) as client:
        with hostd.Volume.from_name("set", client=client).batch_upload() as batch:
            batch.put_file(io.BytesIO(os.urandom(SIZES[0])), f"made-{number}")
        lab.ctl("job", "cancel", job)
        lab.try_ctl("job", "wait", job)
        with pytest.raises(ConnectionError, match="has ended"):
            client.request("POST", "/api/v1/blobs")
    assert f"made-{number}" in lab.ctl("volume", "ls", "set")
    assert received_bytes(lab, 1) - before < SIZES[0] / 2


@pytest.mark.long
def test_the_leader_sends_what_the_host_cannot_reach(lab, data):
    rules = "add table inet deaf; add chain inet deaf hears { type filter hook input priority 0; }"
    for number in (2, 3):
        rules += f"; add rule inet deaf hears ip saddr {lab.address(number)} drop"
    subprocess.run([*lab.host(4).netns, "nft", rules], check=True, timeout=60)
    try:
        assert download(lab, data) == contents(data)
    finally:
        lab.heal()


@pytest.mark.long
def test_a_download_outlasts_the_leader(lab, data):
    def is_direct():
        before = sent_bytes(lab, 1)
        download(lab, data)
        return sent_bytes(lab, 1) - before < SIZES[0] // 2

    # After a partition, downloads pass the leader until host 4 is connected to the holders again.
    wait_for("a download does not pass the leader", is_direct)
    assert lab.leader() is lab.host(1)
    volume = json.loads(lab.ctl("volume", "show", "set", "-o", "json"))
    route = f"/api/v1/volumes/{volume['id']}/content?path={data.name}/shard-0000"
    chunks = lab.host(4).client().chunks("GET", route)
    first = next(chunks)
    lab.host(1).kill9()
    try:
        assert blake3(b"".join([first, *chunks])).digest() == contents(data)["shard-0000"]
    finally:
        lab.host(1).start()
