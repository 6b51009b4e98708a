"""kill -9 of the daemon in the middle of what writes or checks content.

After each, the next daemon starts by itself, ``hostctl cas verify`` finds nothing wrong, no
unfinished file is left, and what was asked for works.
"""

import json
import os
import time

import pytest

import hostd.errors
from tests.daemon_process import DaemonProcess
from tests.integration.images.conftest import run
from tests.small_rootfs import put_program

UNDER_WAY_S = 60.0
FILES = 2_000


@pytest.fixture(scope="module")
def archive(tmp_path_factory):
    """A shell and so many small files that everything takes a moment."""
    folder = tmp_path_factory.mktemp("many")
    for name in ("sh", "cat", "head"):
        put_program(name, folder / "root")
    for number in range(FILES):
        place = folder / "root" / f"part{number % 20}"
        place.mkdir(exist_ok=True)
        (place / str(number)).write_bytes(os.urandom(4_000))
    run("tar", "-C", str(folder / "root"), "-cf", str(folder / "files.tar"), ".")
    return folder / "files.tar"


def succeed(daemon, *args):
    done = daemon.hostctl(*args)
    assert done.returncode == 0, done.stderr
    return done.stdout


def has_blobs(daemon):
    """Whether some dozens of blobs are there; a quick look, for the daemon needs the processor."""
    objects = daemon.data_dir / "cas" / "objects"
    return sum(len(os.listdir(objects / f"{part:02x}")) for part in range(16)) > 3


def kill_during(daemon, args, is_under_way):
    """Begin a command, kill the daemon in the middle of it, and start the next one."""
    client = daemon.begin(*args)
    deadline = time.monotonic() + UNDER_WAY_S
    while not is_under_way():
        assert client.poll() is None, "it ended too early"
        assert time.monotonic() < deadline
        time.sleep(0.005)
    daemon.kill9()
    client.kill()  # That of a build would wait for the next daemon, and go on.
    client.wait(UNDER_WAY_S)
    daemon.start()
    assert " 0 damaged" in succeed(daemon, "cas", "verify")
    assert [path for path in (daemon.data_dir / "cas/tmp").rglob("*") if path.is_file()] == []


@pytest.mark.long
def test_killed_daemon_leaves_a_store_without_a_fault(archive, registry, tmp_path, monkeypatch):
    auth = {"auths": {registry.address: {"auth": "bGFiOnNlY3JldA=="}}}
    (tmp_path / "config.json").write_text(json.dumps(auth))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    with DaemonProcess(tmp_path / "data") as daemon:
        kill_in_every_phase(daemon, archive, registry, tmp_path)


@pytest.mark.long
def test_export_says_that_the_daemon_is_gone_and_leaves_no_file(archive, tmp_path):
    unfinished = tmp_path / "out.tar.part"
    os.mkfifo(unfinished)  # The client goes on only as far as this test reads.
    with DaemonProcess(tmp_path / "data") as daemon:
        image = succeed(daemon, "image", "import", str(archive)).split()[0]
        client = daemon.begin("image", "export", image, str(tmp_path / "out.tar"))
        with unfinished.open("rb") as pipe:
            pipe.read(1)
            daemon.kill9()
            pipe.read()
        assert client.wait(UNDER_WAY_S) == hostd.errors.ConnectionError.exit_status
    assert list(tmp_path.glob("out.tar*")) == []


def kill_in_every_phase(daemon, archive, registry, folder):
    name = f"{registry.address}/killed:1"
    importing = ("image", "import", str(archive), "--name", "tools")
    kill_during(daemon, importing, lambda: has_blobs(daemon))
    image = succeed(daemon, *importing).split()[0]
    pushing = ("image", "push", "tools", name)
    uploads = registry.storage / "docker/registry/v2/repositories/killed/_uploads"
    kill_during(daemon, pushing, uploads.exists)
    succeed(daemon, *pushing)

    uppers = daemon.data_dir / "rootfs"
    text = "FROM tools\nRUN head -c 9M /dev/urandom > /big; while :; do cat /big > /again; done\n"
    (folder / "Dockerfile").write_text(text)
    kill_during(daemon, ("build", str(folder)), lambda: any(uppers.glob("*/upper/again")))

    for path in (daemon.data_dir / "cas/objects").glob("*/*"):
        path.unlink()  # So that there is something to pull.
    kill_during(daemon, ("image", "pull", name), lambda: has_blobs(daemon))
    assert succeed(daemon, "image", "pull", name).split()[0] == image

    mark = daemon.data_dir / "cas" / "scrubbed"
    mark.unlink(missing_ok=True)
    kill_during(daemon, ("cas", "verify"), mark.exists)
    (folder / "Dockerfile").write_text(f"FROM {name}\nRUN cat /part1/1 > /copy\n")
    succeed(daemon, "build", str(folder))
