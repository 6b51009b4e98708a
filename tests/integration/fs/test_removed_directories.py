"""The kernel's events name the directories of a layer that were renamed or deleted, and no files."""

import os
import shutil
from contextlib import closing

import pytest

from hostd.fs.mounts.removed_directories import RemovedDirectories
from hostd.linux.kernel import SWITCH_VARIABLE

pytestmark = pytest.mark.root


@pytest.mark.parametrize("linux", ["5.15", "6.8"])
def test_a_renamed_directory_can_be_followed_and_a_deleted_one_cannot(tmp_path, monkeypatch, linux):
    monkeypatch.setenv(SWITCH_VARIABLE, linux)
    top = os.fsencode(tmp_path.resolve())
    with closing(RemovedDirectories(tmp_path)) as removed:
        (tmp_path / "out/new.tmp").mkdir(parents=True)
        (tmp_path / "out/new.tmp").rename(tmp_path / "out/new")
        (tmp_path / "out/old/model").mkdir(parents=True)
        shutil.rmtree(tmp_path / "out/old")
        (tmp_path / "out/file").touch()
        (tmp_path / "out/file").rename(tmp_path / "out/other")
        (tmp_path / "out/other").unlink()
        found = {path: handle for path, handle in removed.take() if path.startswith(top)}
        assert {path: handle and removed.path_of(handle) for path, handle in found.items()} == {
            top + b"/out/new.tmp": top + b"/out/new",
            top + b"/out/old": b"",
        }
