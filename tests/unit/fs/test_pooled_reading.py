"""The pool reads the small files of a large save, with the same result as the daemon."""

import os
import random
import time
from pathlib import Path

import pytest

from hostd.fs import CAS, Tree, directory
from hostd.fs.ingest import ingest_directory
from hostd.fs.saving import pooled_reading
from hostd.fs.saving.file_reader import FileReader, has_content
from hostd.fs.saving.reader import ChangeReader
from hostd.fs.saving.small_files import SIZE_BYTES_MAX, SQLITE_HEADER, read_small_files
from hostd.fs.saving.updates import updated
from hostd.pool.tasks import Task
from tests.support.layers import change_at_random, contents, read_in_pool


@pytest.fixture
def top(tmp_path, monkeypatch):
    read_in_pool(monkeypatch)
    (tmp_path / "top").mkdir()
    for number in range(20):
        (tmp_path / f"top/{number}").write_bytes(os.urandom(200 * number))
    return tmp_path / "top"


@pytest.fixture
def cas(tmp_path):
    return CAS(tmp_path / "cas")


@pytest.fixture
def read_by_daemon(monkeypatch):
    names, read = set(), FileReader.read
    monkeypatch.setattr(FileReader, "read", lambda *args: names.add(args[2]) or read(*args))
    return names


def leftovers(cas):
    return list(Path(cas.disks.home.scratch.path).glob("*/*"))


def assert_saved(saved, top, cas):
    assert all(has_content(cas, node) for _, node in Tree(saved).walk() if node.digest)
    assert contents(Tree(saved)) == contents(ingest_directory(top, cas, move=False))
    assert leftovers(cas) == []


def test_the_daemon_reads_only_the_files_that_need_care(top, cas, read_by_daemon):
    (top / "large").write_bytes(os.urandom(SIZE_BYTES_MAX + 1))
    (top / "database").write_bytes(SQLITE_HEADER)
    (top / "twin").write_bytes((top / "19").read_bytes())
    os.link(top / "10", top / "link")
    os.setxattr(top / "11", "user.origin", b"lab")
    with (top / "12").open("a"):
        saved = ChangeReader(top, cas).read(directory())
    assert read_by_daemon == {b"large", b"database", b"link", b"10", b"11", b"12"}
    assert_saved(saved, top, cas)


def test_any_series_of_changes_is_saved(top, cas):
    reader, saved, dice = ChangeReader(top, cas), directory(), random.Random(1)
    for _ in range(15):
        change_at_random(top, dice)
        time.sleep(dice.choice((0, 0.06)))  # Only files of some age get stamps.
        if (update := reader.read(saved)) is not None:
            saved = updated(saved, update)
        reader.confirm()
        assert_saved(saved, top, cas)


def test_a_lost_task_costs_no_file(top, cas, monkeypatch):
    def lose(task):
        task.outcome.result()
        raise task.lost("was killed")

    monkeypatch.setattr(Task, "result", lose)
    assert_saved(ChangeReader(top, cas).read(directory()), top, cas)


def test_a_cancelled_save_leaves_no_copy(top, cas):
    reader = ChangeReader(top, cas)
    reader.is_cancelled = True
    with pytest.raises(InterruptedError):
        reader.read(directory())
    assert leftovers(cas) == []


def test_the_pool_writes_nothing_to_a_full_disk(top, cas, read_by_daemon, monkeypatch):
    monkeypatch.setattr(pooled_reading, "ROOM_BYTES_MIN", 1 << 60)
    ChangeReader(top, cas).read(directory())
    assert len(read_by_daemon) == 20


@pytest.fixture
def opened(top):
    fd = os.open(top, os.O_RDONLY)
    yield fd
    os.close(fd)


def test_a_repeated_task_replaces_its_torn_copy(top, opened, tmp_path):
    (tmp_path / "copy").write_bytes(b"torn")
    read_small_files([(b"19", 0, str(tmp_path / "copy"))], opened)
    assert (tmp_path / "copy").read_bytes() == (top / "19").read_bytes()


def test_a_file_that_changes_while_it_is_read_is_left_to_the_daemon(top, opened, monkeypatch):
    pread = os.pread
    monkeypatch.setattr(os, "pread", lambda *args: os.truncate(top / "19", 9_000) or pread(*args))
    assert read_small_files([(b"19", 0, "")], opened) == [None]
