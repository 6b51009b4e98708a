"""After a power cut, a workspace keeps the saved copies of the files that have shrunk."""

import asyncio
import errno
import os
from functools import partial

import pytest

from hostd.fs import CAS, ImageStore
from hostd.fs.fetch import Fetcher
from hostd.fs.saving.directory_saver import DirectorySaver
from hostd.fs.streaming.blocking import BlockingReader
from hostd.fs.streaming.reader import ContentReader
from hostd.store.files.workspaces import SavedFiles
from hostd.workspace import torn_files
from hostd.workspace.homes import Home

pytestmark = pytest.mark.anyio

WEIGHTS = os.urandom(300_000)
KEPT = "hostd-before-reboot-run001"


class Workspace:
    """A saved home and a saved root layer, each with a large file."""

    def __init__(self, top):
        self.home, self.upper = Home(top / "workspace"), top / "upper"
        self.cas = CAS(top / "cas")
        self.images = ImageStore(self.cas, top / "images")
        for path in (self.home.path / "run/model.pt", self.upper / "opt/library.so"):
            path.parent.mkdir(parents=True)
            path.write_bytes(WEIGHTS)
        (self.home.path / "notes").write_text("one\n")
        home, root = (
            DirectorySaver(
                self.images, path, saved=None, cache_file=top / f"{path.name}.cache"
            ).save()
            for path in (self.home.path, self.upper)
        )
        self.home.note(SavedFiles(home=home, root=root))

    async def come_back(self):
        """Return the files that are kept, by their paths."""
        reader = BlockingReader(ContentReader(self.cas, Fetcher(self.cas, [], 60)))
        keep = partial(torn_files.keep_shrunk, self.home, self.upper, self.images, reader)
        await asyncio.to_thread(keep, run="co-run001")
        kept = self.home.path / KEPT
        return {str(e.relative_to(kept)): e.read_bytes() for e in kept.rglob("*") if e.is_file()}


@pytest.fixture
def workspace(tmp_path):
    return Workspace(tmp_path)


async def test_the_saved_copies_of_torn_files_are_kept_inside_and_outside_the_home(workspace):
    os.truncate(workspace.home.path / "run/model.pt", 0)
    os.truncate(workspace.upper / "opt/library.so", 4_096)
    kept = await workspace.come_back()
    assert kept == {"run/model.pt": WEIGHTS, "outside-home/opt/library.so": WEIGHTS}


async def test_the_next_run_is_told_once(workspace):
    os.truncate(workspace.home.path / "run/model.pt", 0)
    await workspace.come_back()
    notice = torn_files.take_notice(workspace.home)
    assert "~/run/model.pt" in notice
    assert f"~/{KEPT} has the saved copies" in notice
    assert torn_files.take_notice(workspace.home) == ""


async def test_files_that_have_grown_or_were_deleted_are_not_torn(workspace):
    (workspace.home.path / "notes").write_text("one\ntwo\n")
    (workspace.home.path / "run/model.pt").unlink()
    assert await workspace.come_back() == {}
    assert torn_files.take_notice(workspace.home) == ""


async def test_a_directory_that_has_become_a_link_is_not_followed(workspace, tmp_path):
    (workspace.home.path / "run").rename(tmp_path / "elsewhere")
    (workspace.home.path / "run").symlink_to(tmp_path / "elsewhere")
    os.truncate(tmp_path / "elsewhere/model.pt", 0)
    assert await workspace.come_back() == {}


async def test_a_second_try_for_the_same_run_leaves_the_copies_alone(workspace):
    os.truncate(workspace.home.path / "run/model.pt", 0)
    await workspace.come_back()
    torn_files.take_notice(workspace.home)
    assert await workspace.come_back() == {"run/model.pt": WEIGHTS}
    assert torn_files.take_notice(workspace.home) == ""


async def test_a_full_disk_is_named_in_the_notice(workspace, monkeypatch):
    def fail(_):
        raise OSError(errno.ENOSPC, "No space left on device")

    os.truncate(workspace.home.path / "run/model.pt", 0)
    monkeypatch.setattr(Home, "sync", fail)
    assert await workspace.come_back() == {}
    assert "could not be kept: [Errno 28]" in torn_files.take_notice(workspace.home)
    assert not (workspace.home.directory / "partial").exists()
