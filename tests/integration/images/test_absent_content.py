"""A host that knows an image and has none of its content: a new leader, or one that made room."""

import json
import shutil
import tarfile

import pytest

from tests.daemon_process import DaemonProcess

USERS = "".join(f"user{n}:x:{2000 + n}:{3000 + n}::/home/user{n}:/bin/sh\n" for n in range(60))
"""Too long to be part of an index."""


@pytest.fixture(scope="module")
def away(files, tmp_path_factory):
    """The data directory of a host that imported ``base`` and built ``more`` on it."""
    folder = tmp_path_factory.mktemp("away")
    shutil.copytree(files, folder / "files", symlinks=True)
    (folder / "files/etc/passwd").write_text(USERS)
    (folder / "files/old").write_bytes(b"old" * 1_000)
    (folder / "Dockerfile").write_text("FROM base\nRUN echo new > /old\n")
    with DaemonProcess(folder / "data") as daemon:
        succeed(daemon, "image", "import", str(folder / "files"), "--name", "base")
        succeed(daemon, "build", str(folder), "--name", "more")
    return folder / "data"


@pytest.fixture
def bare(away, tmp_path):
    """A host with the state of that one, and an empty store."""
    (tmp_path / "data").mkdir()
    for path in away.glob("state.db*"):
        shutil.copy(path, tmp_path / "data")
    with DaemonProcess(tmp_path / "data", **{"fs.source_dir": away / "cas/objects"}) as daemon:
        yield daemon


def succeed(daemon, *args):
    done = daemon.hostctl(*args)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_build_goes_on_from_it(bare, tmp_path):
    (tmp_path / "context").mkdir()
    (tmp_path / "context/Dockerfile").write_text(
        "FROM base\nCOPY --chown=user7 Dockerfile /own\nCOPY --from=more /old /new\n"
    )
    image = succeed(bare, "build", str(tmp_path / "context")).split()[0]
    assert " 2007 3007 " in succeed(bare, "shell", image, "-c", "ls -ln /own")


def test_it_is_exported_with_its_layers(bare, tmp_path):
    succeed(bare, "image", "export", "more", str(tmp_path / "more.tar"))
    with tarfile.open(tmp_path / "more.tar") as archive:
        (entry,) = json.load(archive.extractfile("manifest.json"))
    assert len(entry["Layers"]) == 2


@pytest.mark.parametrize(
    "command", [("overlap", "base", "more"), ("tree", "more", "/etc")], ids=lambda args: args[0]
)
def test_it_is_looked_into(bare, command):
    assert json.loads(succeed(bare, "image", *command, "-o", "json"))
