"""A disk that is full, for each way in which something is written to it.

One daemon has its data on a small ext4 of its own. Each action needs more than there is left: it must
end with an error that says so, harm nothing that was stored, leave nothing behind, and work when there is space again.
"""

import json
import os

import pytest

from tests.daemon_process import DaemonProcess
from tests.integration.images.conftest import run
from tests.small_rootfs import put_program

DISK_MIB = 300
"""Each action leaves its content."""
BIG_MIB = 12
ROOM_MIB = 4
"""Of a disk that is as good as full: the state still finds some."""


@pytest.fixture(scope="module")
def disk(tmp_path_factory):
    """A file system of its own, in a file."""
    folder = tmp_path_factory.mktemp("disk")
    image, point = folder / "ext4", folder / "point"
    point.mkdir()
    with image.open("wb") as file:
        file.truncate(DISK_MIB << 20)
    run("mkfs.ext4", "-q", "-m0", str(image))
    run("mount", "-o", "loop", str(image), str(point))
    yield point
    run("umount", str(point))


@pytest.fixture(scope="module")
def daemon(disk, registry, tmp_path_factory):
    """A daemon on that disk, with an image that has a shell."""
    root = tmp_path_factory.mktemp("tools")
    for name in ("sh", "cat", "head"):
        put_program(name, root)
    with DaemonProcess(disk / "data") as process:
        succeed(process, "image", "import", str(root), "--name", "tools")
        yield process


@pytest.fixture
def big(tmp_path):
    """A file that does not fit, other bytes each time."""
    path = tmp_path / "files" / "big"
    path.parent.mkdir()
    path.write_bytes(os.urandom(BIG_MIB << 20))
    return path


def succeed(daemon, *args):
    done = daemon.hostctl(*args)
    assert done.returncode == 0, done.stderr
    return done.stdout


def fill(disk):
    """Leave some room, whatever lies there already."""
    os.sync()
    space = os.statvfs(disk)
    free = space.f_bavail * space.f_frsize
    with (disk / "filler").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, free - (ROOM_MIB << 20))


def image_import(_daemon, big, _request):
    return "image", "import", str(big.parent)


def archive_import(_daemon, big, _request):
    archive = big.parent.with_suffix(".tar")
    run("tar", "-C", str(big.parent), "-cf", str(archive), "big")
    return "image", "import", str(archive)


def image_pull(_daemon, big, request):
    registry = request.getfixturevalue("registry")
    layout = big.parent.parent / "oci"
    run("umoci", "init", "--layout", str(layout))
    run("umoci", "new", "--image", f"{layout}:v1")
    run("umoci", "insert", "--image", f"{layout}:v1", str(big), "/big")
    registry.skopeo("copy", f"oci:{layout}:v1", f"docker://{registry.address}/big:1")
    config = {"auths": {registry.address: {"auth": "bGFiOnNlY3JldA=="}}}
    (big.parent / "config.json").write_text(json.dumps(config))
    os.environ["DOCKER_CONFIG"] = str(big.parent)
    return "image", "pull", f"{registry.address}/big:1"


def build_copy(_daemon, big, _request):
    (big.parent / "Dockerfile").write_text("FROM scratch\nCOPY big /\n")
    return "build", str(big.parent)


def build_step(_daemon, big, _request):
    command = f"head -c {BIG_MIB}M /dev/urandom > /big"
    (big.parent / "Dockerfile").write_text(f"FROM tools\nRUN {command}\n")
    return "build", "--no-cache", str(big.parent)


def volume_put(daemon, big, _request):
    succeed(daemon, "volume", "create", "full")
    return "volume", "put", "full", str(big)


@pytest.mark.parametrize(
    "action",
    [
        image_pull,
        build_step,
        volume_put,
        *(
            pytest.param(each, marks=pytest.mark.long)
            for each in (image_import, archive_import, build_copy)
        ),
    ],
)
def test_full_disk_is_said_harms_nothing_and_heals(action, daemon, disk, big, request, monkeypatch):
    monkeypatch.setenv("DOCKER_CONFIG", "")
    args = action(daemon, big, request)
    fill(disk)
    refused = daemon.hostctl(*args)
    assert refused.returncode != 0, refused.stdout
    assert "space" in refused.stderr
    assert "Traceback" not in refused.stderr
    assert " 0 damaged" in succeed(daemon, "cas", "verify")
    (disk / "filler").unlink()
    succeed(daemon, *args)
    assert " 0 damaged" in succeed(daemon, "cas", "verify")
    left = [path for path in (disk / "data/cas/tmp").rglob("*") if path.is_file()]
    assert left == []


def test_export_to_a_full_disk_leaves_no_half_archive(daemon, disk, tmp_path):
    point = tmp_path / "small"
    point.mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", str(point))
    try:
        done = daemon.hostctl("image", "export", "tools", str(point / "tools.tar"))
        assert done.returncode != 0
        assert "space" in done.stderr
        assert list(point.iterdir()) == []
    finally:
        run("umount", str(point))
