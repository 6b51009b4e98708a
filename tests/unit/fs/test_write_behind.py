"""Blobs that the pool writes: all arrive, and a failure leaves nothing half."""

import os
import random

import pytest

from hostd.errors import StorageFullError
from hostd.fs import CAS
from hostd.fs.behind import (
    BLOB_BYTES_MAX,
    GROUP_BLOBS,
    GROUPS_PER_SYNC,
    OWN_GROUPS,
    SLOTS,
    WriteBehind,
)
from hostd.fs.behind_program import write_shared_group
from tests.support.pool_use import kill_workers, record_kinds


@pytest.fixture
def cas(tmp_path):
    cas = CAS(tmp_path / "cas")
    yield cas
    assert not [path for path in (cas.root / "tmp").rglob("*") if path.is_file()]
    assert cas.invalid(cas) == []


def put_groups(blobs, count):
    for _ in range(count * GROUP_BLOBS):
        blobs.put(os.urandom(100))


def test_blobs_of_all_sizes_go_round_the_ring_and_equal_ones_are_written_once(cas, monkeypatch):
    kinds = record_kinds(monkeypatch)
    chance = random.Random(1)
    sizes = [BLOB_BYTES_MAX - 1, BLOB_BYTES_MAX] * SLOTS + [20] * GROUP_BLOBS * GROUPS_PER_SYNC
    contents = [chance.randbytes(size) for size in sizes]
    with WriteBehind(cas) as blobs:
        names = [blobs.put(data) for each in contents for data in (each, each, contents[0])]
    assert kinds == {"storing small files"}
    assert all(map(cas.is_verified, names))
    assert [cas.read(name) for name in names[::3]] == contents
    written = cas.statistics()
    assert (written.blobs_written, written.bytes_written) == (len(sizes), sum(sizes))


def test_a_few_blobs_need_no_process(cas, monkeypatch):
    kinds = record_kinds(monkeypatch)
    with WriteBehind(cas) as blobs:
        name = blobs.put(b"few")
        put_groups(blobs, 2)
    assert not kinds
    assert cas.read(name) == b"few"


def test_a_killed_writer_costs_no_blob(cas):
    with WriteBehind(cas) as blobs:
        put_groups(blobs, OWN_GROUPS + SLOTS)
        assert kill_workers()
        put_groups(blobs, 1)
    assert sum(map(cas.is_verified, cas)) == (OWN_GROUPS + SLOTS + 1) * GROUP_BLOBS


def test_the_unfinished_file_of_a_killed_writer_is_replaced(tmp_path):
    (tmp_path / "ab").mkdir()
    (tmp_path / "scratch").write_text("a torn file")
    (tmp_path / "memory").write_text("whole")
    with (tmp_path / "memory").open() as memory:
        write_shared_group([("abc", 0, 5)], tmp_path, tmp_path / "scratch", memory.fileno())
    assert (tmp_path / "ab/c").read_text() == "whole"


@pytest.mark.parametrize("groups", [0, 2 * SLOTS])
def test_an_error_of_the_file_system_reaches_the_caller(cas, groups, monkeypatch):
    monkeypatch.setattr("hostd.fs.behind.OWN_GROUPS", 0)

    def store():
        with WriteBehind(cas) as blobs:
            put_groups(blobs, groups)
            blobs.put(b"last")

    os.rename(cas.objects, cas.root / "aside")
    with pytest.raises(FileNotFoundError):
        store()
    os.rename(cas.root / "aside", cas.objects)


def test_the_reserve_of_the_disk_is_kept(cas):
    cas.reserve_bytes = 1 << 62
    with pytest.raises(StorageFullError), WriteBehind(cas) as blobs:
        put_groups(blobs, 1)
    assert not list(cas)
