"""What a container's writable layer says: only what is new since the last commit."""

from __future__ import annotations

import mmap
import os
import random
import shutil
from pathlib import Path

import pytest

from hostd.fs import CAS, Tree
from hostd.fs.ingest import ingest_directory
from hostd.fs.saving import layer_watch, reader
from hostd.fs.tree import differences
from hostd.fs.volumes import empty_volume
from hostd.runtime.volumes.committed import Committed
from tests.support.layers import Writer, change_at_random, contents, names

watched = pytest.mark.skipif(not layer_watch.is_supported(), reason="needs Linux 6.5")


@pytest.fixture
def cas(tmp_path, monkeypatch):
    monkeypatch.setattr("os.fdatasync", lambda _: None)
    monkeypatch.setattr("os.fsync", lambda _: None)
    return CAS(tmp_path / "cas")


@pytest.fixture
def large(tmp_path, cas, monkeypatch):
    """A layer that is watched, and its first commit."""
    monkeypatch.setattr(reader, "WATCH_FROM", 20)
    writer = Writer(tmp_path / "1" / "upper", cas)
    for number in range(50):
        (writer.upper / f"f{number}").write_text("x")
    yield writer, writer.commit(empty_volume())
    writer.reader.finish()


def test_last_writer_wins_file_by_file(tmp_path, cas):
    one, two = Writer(tmp_path / "1", cas), Writer(tmp_path / "2", cas)
    (one.upper / "both").write_text("one")
    (one.upper / "mine").write_text("one")
    tree = one.commit(empty_volume())
    (two.upper / "both").write_text("two")
    tree = two.commit(tree)
    (one.upper / "mine").write_text("again")
    tree = one.commit(tree)
    assert names(tree) == {"/both": b"two", "/mine": b"again"}


def test_file_that_was_committed_and_deleted_is_gone(tmp_path, cas):
    writer = Writer(tmp_path / "1", cas)
    (writer.upper / "d").mkdir()
    (writer.upper / "d" / "a").write_text("a")
    (writer.upper / "d" / "b").write_bytes(b"b" * 5000)
    tree = writer.commit(empty_volume())
    (writer.upper / "d" / "a").unlink()
    assert names(writer.commit(tree)) == {"/d/b": None}


def test_unchanged_layer_has_nothing_to_tell(tmp_path, cas):
    writer = Writer(tmp_path / "1", cas)
    (writer.upper / "big").write_bytes(b"b" * 5000)
    tree = writer.commit(empty_volume())
    assert writer.commit(tree) is tree


@watched
def test_of_a_large_layer_only_what_was_touched_is_read_and_noted(large):
    writer, tree = large
    note = writer.upper.with_name("committed")
    before = note.read_bytes()
    (writer.upper / "f7").write_text("new")
    tree = writer.commit(tree)
    assert (writer.reader.names_read, names(tree)["/f7"]) == (1, b"new")
    assert note.read_bytes() == before
    assert (writer.commit(tree), writer.reader.names_read) == (tree, 0)


@watched
def test_writes_through_a_mapping_or_another_name_are_found(large):
    writer, tree = large
    with (writer.upper / "f1").open("r+b") as file, mmap.mmap(file.fileno(), 1) as mapped:
        tree = writer.commit(writer.commit(tree))
        mapped[0:1] = b"m"
        tree = writer.commit(tree)
        assert names(tree)["/f1"] == b"m"
    os.link(writer.upper / "f2", writer.upper / "twin")
    (writer.upper / "twin").write_text("both")
    assert names(writer.commit(tree))["/f2"] == b"both"
    (writer.upper / "twin").write_text("last")
    (writer.upper / "twin").unlink()
    assert names(writer.commit(tree))["/f2"] == b"last"


@watched
def test_a_reading_that_was_not_committed_is_made_again(large):
    writer, tree = large
    (writer.upper / "f1").unlink()
    writer.reader.read(writer.committed.told, now_ns=0)
    assert "/f1" not in names(writer.commit(tree))


@watched
def test_lost_events_make_it_read_everything(large):
    writer, tree = large
    for number in range(int(Path("/proc/sys/fs/inotify/max_queued_events").read_text()) + 9):
        os.close(os.open(writer.upper / f"f{number % 2}", os.O_RDONLY))
    (writer.upper / "f9").write_text("late")
    assert names(writer.commit(tree))["/f9"] == b"late"


@watched
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 4))]
)
def test_commits_and_their_notes_follow_whatever_happens_in_a_watched_layer(large, cas, seed):
    (writer, tree), dice = large, random.Random(seed)

    for _ in range(40):
        change_at_random(writer.upper, dice, hard_links=False)
        tree = writer.commit(tree)
        noted = Committed.read(writer.upper).told
        assert differences(Tree(noted), Tree(writer.committed.told)) == []
        copy = shutil.copytree(writer.upper, writer.upper.with_name("copy"), symlinks=True)
        writer.reader._watch.take(None)  # The copy has opened every file.
        assert contents(tree) == contents(ingest_directory(copy, cas, sync=False))
        shutil.rmtree(copy)
