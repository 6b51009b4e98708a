"""The pool finds the changed files of a large tree for its next save."""

import time

import pytest

from hostd.fs import CAS, Tree, directory
from hostd.fs.saving import stat_pass, walk
from hostd.fs.saving.reader import ChangeReader
from hostd.fs.saving.stat_cache import Listing
from hostd.fs.saving.updates import updated

FILES = {f"/{folder}/{name}": b"old" for folder in "abc" for name in "xy"}


@pytest.fixture
def top(tmp_path):
    for name, content in FILES.items():
        path = tmp_path / f"top{name}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    return tmp_path / "top"


@pytest.fixture
def save_again(top, tmp_path, monkeypatch):
    monkeypatch.setattr(stat_pass, "POOLED_FILES_MIN", 1)
    monkeypatch.setattr(stat_pass, "FILES_PER_TASK", 3)
    time.sleep(0.1)  # Only files of some age get stamps.
    reader = ChangeReader(top, CAS(tmp_path / "cas"))
    saved = reader.read(directory())
    reader.confirm()

    def save():
        nodes = Tree(updated(saved, reader.read(saved))).walk()
        return {path.decode(): node.inline for path, node in nodes if node.inline}

    return save


def test_the_daemon_checks_no_unchanged_file_itself(top, save_again, monkeypatch):
    (top / "a/x").write_text("new")
    (top / "c/y").rename(top / "b/z")
    monkeypatch.delattr(Listing, "changed_files")
    expected = FILES | {"/a/x": b"new", "/b/z": b"old"}
    del expected["/c/y"]
    assert save_again() == expected


def test_a_directory_that_changes_after_the_pass_is_checked_again(top, save_again, monkeypatch):
    def check_and_delete(*arguments):
        checked = stat_pass.check_in_pool(*arguments)
        (top / "a/x").unlink()
        return checked

    monkeypatch.setattr(walk, "check_in_pool", check_and_delete)
    assert FILES.keys() - save_again() == {"/a/x"}


def test_a_directory_that_has_become_a_link_is_not_followed(top, save_again, tmp_path):
    (top / "a").rename(tmp_path / "outside")
    (top / "a").symlink_to(tmp_path / "outside")
    assert FILES.keys() - save_again() == {"/a/x", "/a/y"}
