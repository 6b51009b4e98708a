"""A sandbox's files are refused where the host's side would reach what a mount hides."""

import os

import pytest

from hostd.agent.entry.files import Files
from hostd.errors import InvalidError
from hostd.model import FileRequest


@pytest.fixture
def files(tmp_path):
    for name in ("tmp", "tmp2", "mnt/data", "work"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "linked").symlink_to("mnt")
    (tmp_path / "work/result").symlink_to("/tmp/result")
    return Files(tmp_path, os.getuid(), os.getgid(), unseen=("/tmp", "/linked/data"))


@pytest.mark.parametrize(
    "path", ["/tmp/a", "//work/../tmp/a", "/linked/data/a", "/mnt/data/a", "/work/result"]
)
def test_no_way_leads_below_such_a_mount(files, path):
    with pytest.raises(InvalidError, match="is in the mount"):
        files.open_write(path, append=False)


@pytest.mark.parametrize("path", ["/tmp2/a", "/linked/a", "/tmp/../a"])
def test_a_file_beside_it_is_written_but_not_moved_into_it(files, path):
    os.close(files.open_write(path, append=False))
    with pytest.raises(InvalidError, match="is in the mount /tmp"):
        files.change(FileRequest(op="rename", path=path, target="/tmp/a"))
