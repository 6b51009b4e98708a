"""The measurement of a directory's disk space, which a container must not be able to escape."""

import os
import shutil

from hostd.runtime import disk_use

MIB = 1 << 20


def test_files_beyond_the_longest_path_count(tmp_path):
    fd = os.open(tmp_path, os.O_RDONLY)
    for _ in range(40):
        for name in ("a", "n" * 250, "z"):
            os.mkdir(name, dir_fd=fd)
        above, fd = fd, os.open("n" * 250, os.O_RDONLY, dir_fd=fd)
        os.close(above)
    os.close(os.open("file", os.O_CREAT, dir_fd=fd))
    os.close(fd)
    assert disk_use.used_bytes(tmp_path, each_bytes_min=MIB) == 121 * MIB
    shutil.rmtree(tmp_path)


def test_links_are_not_followed_and_hard_links_count_once(tmp_path):
    (top := tmp_path / "top").mkdir()
    (top / "up").symlink_to(tmp_path)
    (top / "file").touch()
    (top / "twin").hardlink_to(top / "file")
    assert disk_use.used_bytes(top, each_bytes_min=MIB) == 2 * MIB


def test_the_walk_goes_on_after_its_directory_has_moved_away(tmp_path):
    top, inodes = tmp_path / "top", {}
    for name in "abc":
        (directory := top / "in" / name).mkdir(parents=True)
        (directory / "file").touch()
        inodes[(directory / "file").stat().st_ino] = directory
    for _, entry in disk_use.entries_below(top):
        status = entry.stat(follow_symlinks=False)
        if directory := inodes.pop(status.st_ino, None):
            directory.rename(tmp_path / directory.name)
    assert not inodes
