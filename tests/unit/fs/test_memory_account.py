"""Saving files takes a bounded part of the daemon's memory, and a refusal loses nothing."""

import os
import shutil

import pytest

from hostd.errors import InvalidError, ResourceExhaustedError
from hostd.fs import CAS, ImageStore, Tree, directory, small_file
from hostd.fs.ingest import ingest_directory
from hostd.fs.saving import memory_account
from hostd.fs.saving.overlay import LowerLayers
from hostd.fs.saving.reader import ChangeReader
from hostd.fs.saving.updates import updated
from hostd.model import ImageConfig
from hostd.pool import budget

FITTING = 100
"""So many empty files fit the limit."""


@pytest.fixture(autouse=True)
def small_limit(monkeypatch):
    monkeypatch.setattr(budget, "task_bytes_max", lambda: (FITTING + 5) * memory_account.NAME_BYTES)
    monkeypatch.setattr(memory_account, "CHECK_EVERY_BYTES", 1)
    monkeypatch.setattr(memory_account, "_accounts", type(memory_account._accounts)())


@pytest.fixture
def cas(tmp_path):
    return CAS(tmp_path / "cas")


def fill(top, count, size=0):
    top.mkdir(parents=True, exist_ok=True)
    for number in range(count):
        (top / str(number)).write_bytes(os.urandom(size))
    return top


class Layer:
    def __init__(self, top, cas):
        self.reader = ChangeReader(top, cas, lower=lambda: LowerLayers(tuple))
        self.saved = directory()

    def save(self):
        if (update := self.reader.read(self.saved, now_ns=2**62)) is not None:
            self.saved = updated(self.saved, update)
        self.reader.confirm()
        return sum(not node.is_dir for _, node in Tree(self.saved).walk())


def test_files_below_the_limit_are_saved(tmp_path, cas):
    assert Layer(fill(tmp_path / "top", FITTING), cas).save() == FITTING


@pytest.mark.parametrize(("count", "size"), [(2 * FITTING, 0), (FITTING, 1_000), (FITTING, 2_000)])
def test_files_beyond_the_limit_are_refused_and_stay(tmp_path, cas, count, size):
    top = fill(tmp_path / "top", count, size)
    with pytest.raises(InvalidError, match="so many files"):
        Layer(top, cas).save()
    with pytest.raises(InvalidError, match="so many files"):
        ingest_directory(top, cas, move=True)
    assert [each.stat().st_size for each in top.iterdir()] == [size] * count


def test_files_of_earlier_readings_count(tmp_path, cas):
    layer = Layer(fill(tmp_path / "top", 60), cas)
    layer.save()
    fill(tmp_path / "top" / "more", 60)
    with pytest.raises(InvalidError, match="so many files"):
        layer.save()


def test_saving_goes_on_when_the_surplus_is_deleted(tmp_path, cas):
    layer = Layer(top := fill(tmp_path / "top", 10), cas)
    layer.save()
    fill(top / "many", 2 * FITTING)
    (top / "result").write_text("kept")
    with pytest.raises(InvalidError):
        layer.save()
    shutil.rmtree(top / "many")
    assert layer.save() == 11


def test_deleted_files_count_no_more(tmp_path, cas):
    layer = Layer(fill(tmp_path / "top" / "old", 80).parent, cas)
    layer.save()
    shutil.rmtree(tmp_path / "top" / "old")
    layer.save()
    fill(tmp_path / "top" / "new", 80)
    assert layer.save() == 80


def test_a_large_reading_waits_for_the_memory_of_another_reader(tmp_path, cas):
    first, second = (Layer(fill(tmp_path / name, 80), cas) for name in "ab")
    first.save()
    with pytest.raises(ResourceExhaustedError, match="files of other work"):
        second.save()
    del first
    assert second.save() == 80


def test_a_small_reading_waits_for_nobody(tmp_path, cas, monkeypatch):
    monkeypatch.setattr(memory_account, "SMALL_SHARE", 5)
    first = Layer(fill(tmp_path / "a", FITTING), cas)
    first.save()
    assert Layer(fill(tmp_path / "b", 10), cas).save() == 10


def test_an_image_that_exceeds_the_limit_is_read_only_on_demand(tmp_path, cas):
    files = {b"%d" % number: small_file(b"x") for number in range(2 * FITTING)}
    image = ImageStore(cas, tmp_path / "images").save(
        Tree(directory(children=files)), ImageConfig()
    )
    images = ImageStore(cas, tmp_path / "images")
    with pytest.raises(InvalidError, match="all 200 files"):
        images.tree(image)
    assert images.tree_on_demand(image).lookup(b"/7").inline == b"x"
