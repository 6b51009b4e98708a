"""Blobs that a process of its own writes: all arrive, and a failure leaves nothing half."""

import os
import random

import psutil
import pytest

from hostd.errors import Error, StorageFullError
from hostd.fs import CAS
from hostd.fs.behind import BLOB_BYTES_MAX, GROUP_BLOBS, GROUPS_PER_SYNC, SLOTS, WriteBehind


@pytest.fixture
def cas(tmp_path):
    cas = CAS(tmp_path / "cas")
    yield cas
    assert not writers(cas)
    assert not [path for path in (cas.root / "tmp").rglob("*") if path.is_file()]
    assert cas.invalid(cas) == []


def writers(cas):
    found = psutil.process_iter(["cmdline"])
    return [each for each in found if str(cas.objects) in (each.info["cmdline"] or ())]


def put_groups(blobs, count):
    for _ in range(count * GROUP_BLOBS):
        blobs.put(os.urandom(100))


def test_blobs_of_all_sizes_go_round_the_ring_and_equal_ones_are_written_once(cas):
    chance = random.Random(1)
    sizes = [BLOB_BYTES_MAX - 1, BLOB_BYTES_MAX] * SLOTS + [20] * GROUP_BLOBS * GROUPS_PER_SYNC
    contents = [chance.randbytes(size) for size in sizes]
    with WriteBehind(cas) as blobs:
        names = [blobs.put(data) for each in contents for data in (each, each, contents[0])]
        assert len(writers(cas)) == 1
    assert all(map(cas.is_verified, names))
    assert [cas.read(name) for name in names[::3]] == contents
    written = cas.statistics()
    assert (written.blobs_written, written.bytes_written) == (len(sizes), sum(sizes))


def test_a_few_blobs_need_no_process(cas):
    with WriteBehind(cas) as blobs:
        name = blobs.put(b"few")
        assert not writers(cas)
    assert cas.read(name) == b"few"


def test_a_killed_writer_is_an_error(cas):
    def store():
        with WriteBehind(cas) as blobs:
            put_groups(blobs, 1)
            writers(cas)[0].kill()
            put_groups(blobs, 1)

    with pytest.raises(Error, match="stores small files has ended"):
        store()


@pytest.mark.parametrize("groups", [0, 2 * SLOTS])
def test_an_error_of_the_file_system_reaches_the_caller(cas, groups):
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
