"""Each holder of a write is killed, filled or wiped, in its transfer or right after its answer."""

import contextlib
import hashlib
import os
from pathlib import Path

import pytest

import hostd
from hostd.errors import Error
from hostd.sdk.client import Client
from tests.cluster.lab import wait_for
from tests.support.small_lab import MIB, SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]
HOSTS = range(1, 5)
SIZE, HALF = 24 * MIB, 12 * MIB


@pytest.fixture(scope="module")
def running_lab():
    with SmallLab(len(HOSTS), disks=dict.fromkeys(HOSTS, 1_500)) as made:
        made.ctl("volume", "create", "data")
        yield made


@pytest.fixture
def lab(running_lab):
    def has_three_voters():
        members = running_lab.api("GET", "/cluster/members")["items"]
        return sum(each["role"] == "voter" for each in members) >= 3

    wait_for("all hosts are members", lambda: all(map(running_lab.is_whole, running_lab.hosts)))
    wait_for("three voters", has_three_voters)
    running_lab.wait_for_copies()
    return running_lab


def a_follower(lab):
    leader = lab.leader()
    return next(number for number in HOSTS if lab.host(number) is not leader)


def unfinished_files(lab, number):
    return [each for each in lab.host(number).data_dir.glob("cas/tmp/**/*") if each.is_file()]


def unfinished_bytes(lab, number):
    return sum(each.stat().st_size for each in unfinished_files(lab, number))


def next_holder(lab, receiver):
    """Return the host that has got much of an upload which the receiver is still taking."""
    others = [number for number in HOSTS if number != receiver]
    found = wait_for(
        "another host follows the upload",
        lambda: [number for number in others if unfinished_bytes(lab, number) > HALF - 2 * MIB],
    )
    return found[0]


def send(lab, number, content, *, halfway=lambda: None):
    """Upload a file through a host in one request."""

    def body():
        yield content[:HALF]
        halfway()
        yield content[HALF:]

    route = f"/api/v1/blobs/sha256:{hashlib.sha256(content).hexdigest()}"
    with contextlib.closing(Client(socket_path=str(lab.host(number).socket))) as client:
        client.upload(route, body(), len(content), method="PUT")


def put(lab, number, files):
    """Put files into the volume through a host, and return their paths there."""
    directory = lab.work / os.urandom(4).hex()
    directory.mkdir()
    for name, content in enumerate(files):
        (directory / str(name)).write_bytes(content)
    lab.host(number).hostctl("volume", "put", "data", str(directory)).check_returncode()
    return [f"{directory.name}/{name}" for name in range(len(files))]


def read(lab, number, paths):
    volume = hostd.Volume.from_name("data", client=lab.host(number).client())
    return [b"".join(volume.read_file(path)) for path in paths]


@contextlib.contextmanager
def struck(lab, number, fault):
    if fault == "killed":
        with lab.switched_off(number):
            yield
    elif fault == "filled":
        with lab.full_disk(number):
            yield
    else:
        lab.wipe_store(lab.host(number))
        for path in unfinished_files(lab, number):
            path.unlink()
        yield


@pytest.mark.parametrize("fault", ["killed", "filled", "wiped"])
@pytest.mark.parametrize("who", ["receiver", "next holder"])
def test_a_fault_in_the_middle_of_an_upload_costs_no_copy(lab, who, fault):
    receiver, content, victims = a_follower(lab), os.urandom(SIZE), []
    with contextlib.ExitStack() as faults:

        def strike():
            follower = next_holder(lab, receiver)
            victims.append(receiver if who == "receiver" else follower)
            faults.enter_context(struck(lab, victims[0], fault))

        try:
            send(lab, receiver, content, halfway=strike)
        except (Error, OSError):
            assert victims, "the upload failed before the fault"
            assert who == "receiver", "the fault of a next holder has reached the client"
        else:
            assert len(lab.holders(content)) >= 2
        healthy = next(number for number in HOSTS if number not in victims)
        paths = put(lab, healthy, [content])
        assert len(lab.holders(content)) >= 2
        assert read(lab, healthy, paths) == [content]


@pytest.mark.parametrize("fault", ["killed", "filled", "wiped"])
@pytest.mark.parametrize("who", ["receiver", "next holder"])
def test_a_fault_right_after_an_upload_loses_no_file(lab, who, fault):
    receiver, files = a_follower(lab), [os.urandom(SIZE), *map(os.urandom, [100_000] * 100)]
    paths = put(lab, receiver, files)
    others = [number for number in lab.holders(files[0]) if number != receiver]
    victim = receiver if who == "receiver" else others[0]
    with struck(lab, victim, fault):
        assert read(lab, next(number for number in HOSTS if number != victim), paths) == files
    lab.wait_for_copies()
    assert min(len(lab.holders(each)) for each in files) >= 2


@pytest.mark.parametrize("fault", ["killed", "filled", "wiped"])
def test_a_fault_of_its_writer_right_after_a_jobs_end_loses_no_checkpoint(lab, fault):
    writer = a_follower(lab)
    script = f"head -c {SIZE} /dev/urandom >model; sha256sum model"
    printed = lab.job(writer, script, "--name", fault, "--wait")
    with struck(lab, writer, fault):
        reader = lab.host(next(number for number in HOSTS if number != writer))
        reader.hostctl("job", "get", fault, "--to", str(lab.work / fault)).check_returncode()
    content = next((lab.work / fault).rglob("model")).read_bytes()
    assert hashlib.sha256(content).hexdigest() in printed


def test_acknowledged_copies_outlast_a_power_cut_of_all_hosts(lab):
    files = [os.urandom(SIZE), *map(os.urandom, [100_000] * 100)]
    paths = put(lab, a_follower(lab), files)
    with contextlib.ExitStack() as faults:
        for number in HOSTS:
            faults.enter_context(lab.switched_off(number))
        for content in files:
            copies = [lab.blob_path(number, content) for number in HOSTS]
            assert sum(each.exists() and each.read_bytes() == content for each in copies) >= 2
    assert wait_for("the lab is back", lambda: read(lab, 1, paths)) == files


def received_bytes(host):
    table = Path(f"/proc/{host.process.pid}/net/dev").read_text()
    return int(table.partition("eth0:")[2].split()[0])


def test_the_leader_gets_no_byte_of_an_upload_that_others_keep(lab):
    receiver, leader = a_follower(lab), lab.leader()
    with lab.full_disk(lab.hosts.index(leader) + 1):
        before = received_bytes(leader)
        send(lab, receiver, content := os.urandom(SIZE))
        assert received_bytes(leader) - before < SIZE / 4
    assert len(lab.holders(content)) == 2


def test_an_upload_goes_on_through_a_change_of_leader(lab):
    def change():
        before = lab.leader()
        lab.api("PUT", "/cluster/leader", {})
        wait_for("another host leads", lambda: lab.leader() is not before)

    send(lab, a_follower(lab), content := os.urandom(SIZE), halfway=change)
    assert len(lab.holders(content)) >= 2
