"""The kernel's events name the directories of a layer that were renamed or deleted, and no more."""

import shutil
from contextlib import closing

import pytest

from hostd.fs.mounts.removed_directories import RemovedDirectories
from hostd.linux.kernel import SWITCH_VARIABLE

pytestmark = pytest.mark.root


@pytest.mark.parametrize("linux", ["5.15", "6.8"])
def test_only_the_layers_own_directories_are_named(tmp_path, monkeypatch, linux):
    monkeypatch.setenv(SWITCH_VARIABLE, linux)
    (tmp_path / "upper").mkdir()
    with closing(RemovedDirectories(tmp_path / "upper")) as removed:
        for top in (tmp_path / "upper", tmp_path / "upper-of-another"):
            (top / "out/new.tmp").mkdir(parents=True)
            (top / "out/new.tmp").rename(top / "out/new")
            (top / "out/old/model").mkdir(parents=True)
            shutil.rmtree(top / "out/old")
            (top / "out/file").touch()
            (top / "out/file").unlink()
        assert removed.take() == [b"/out/new.tmp", b"/out/old"]
        assert removed.take() == []
