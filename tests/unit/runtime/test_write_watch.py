"""A watched layer counts as touched after every way of changing it, and after nothing else."""

import os

import pytest

from hostd.runtime.volumes import write_watch
from hostd.runtime.volumes.write_watch import WatchedLayer, WriteWatch

CHANGES = {
    "write": lambda top: (top / "a/b/file").write_text("new"),
    "open": lambda top: (top / "a/b/file").open().close(),
    "truncate": lambda top: os.truncate(top / "a/b/file", 0),
    "chmod": lambda top: (top / "a/b/file").chmod(0o600),
    "delete": lambda top: (top / "a/b/file").unlink(),
    "link": lambda top: (top / "a/b/link").symlink_to("file"),
    "move": lambda top: (top / "a/b").rename(top / "c"),
}


@pytest.fixture
def watched(tmp_path):
    watch, layers = WriteWatch(), []

    def add(name):
        (top := tmp_path / name).mkdir()
        layers.append(layer := WatchedLayer(top, top))
        watch.reset(layer)
        (top / "a/b").mkdir(parents=True)
        (top / "a/b/file").write_text("old")
        watch.reset(layer)
        return top, layer

    yield watch, add
    for layer in layers:
        watch.release(layer)
    assert watch._inotify is None


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_touches_its_own_layer_alone(watched, change):
    watch, add = watched
    (top, layer), (_, other) = add("one"), add("other")
    list(top.rglob("*"))
    assert not watch.is_touched(layer)
    CHANGES[change](top)
    assert (watch.is_touched(other), watch.is_touched(layer)) == (False, True)
    watch.reset(layer)
    assert not watch.is_touched(layer)


def test_a_directory_that_is_made_in_a_moved_one_is_watched(watched):
    watch, add = watched
    top, layer = add("one")
    (top / "a/b/new").mkdir()
    (top / "a").rename(top / "moved")
    watch.reset(layer)
    (top / "moved/b/new/file").touch()
    assert watch.is_touched(layer)


def test_a_link_leads_no_watch_out_of_the_layer(watched, tmp_path):
    watch, add = watched
    top, layer = add("one")
    (top / "new").mkdir()
    (top / "new").rmdir()
    (top / "new").symlink_to(tmp_path)
    watch.reset(layer)
    (tmp_path / "outside").touch()
    assert not watch.is_touched(layer)


def test_a_layer_with_too_many_directories_is_always_touched(watched, monkeypatch):
    watch, add = watched
    monkeypatch.setattr(write_watch, "DIRECTORIES_MAX", 2)
    _, layer = add("one")
    watch.reset(layer)
    assert watch.is_touched(layer)
    assert not layer.watches


def test_a_neighbours_flood_of_events_hides_no_change(watched, monkeypatch):
    watch, add = watched
    (top, layer), (flooded, _) = add("one"), add("other")
    monkeypatch.setattr(write_watch, "READS_MAX", 1)
    for number in range(3_000):
        (flooded / str(number)).touch()
    (top / "a/b/file").write_text("new")
    assert watch.is_touched(layer)
