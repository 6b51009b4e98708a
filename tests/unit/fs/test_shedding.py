"""Dropping files of writable layers, and the reserve that blobs leave free."""

from __future__ import annotations

import os
import shutil
import time

import pytest

from hostd.errors import StorageFullError
from hostd.fs import CAS
from hostd.fs.batch import Batch
from hostd.fs.saving.shedding import shed
from hostd.fs.volumes import empty_volume
from tests.support.layers import Writer, names


def test_what_is_not_saved_goes_first_then_the_largest_until_there_is_room_to_spare(tmp_path):
    sizes = {"tmp/a": 8, "work/large": 100, "work/middle": 40, "work/small": 8}
    for name, kib in sizes.items():
        (path := tmp_path / "upper" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(kib << 10))
    (tmp_path / "outside").write_text("stays")
    (tmp_path / "upper/tmp/link").symlink_to(tmp_path)
    assert shed([(tmp_path / "upper", ["/work"])], 20 << 10) == ["/work/large"]
    assert [name for name in sizes if (tmp_path / "upper" / name).exists()] == list(sizes)[2:]
    assert (tmp_path / "outside").read_text() == "stays"


def test_a_layer_that_has_lost_files_deletes_nothing_that_was_committed(tmp_path):
    writer = Writer(tmp_path / "1" / "upper", CAS(tmp_path / "cas"))
    for name in ("checkpoint-1", "model"):
        (writer.upper / name).write_text("good")
    tree = writer.commit(empty_volume())
    (writer.upper / "checkpoint-1").unlink()
    for name, size in (("checkpoint-2", 90_000), ("model", 90_000), ("note", 1)):
        (writer.upper / name).write_bytes(b"n" * size)
    assert len(shed([(writer.upper, "/")], 150_000)) == 2
    assert names(writer.commit(tree)) == {
        "/checkpoint-1": b"good",
        "/model": b"good",
        "/note": b"n",
    }


def test_no_way_into_the_store_reaches_into_the_reserve(tmp_path):
    cas, data = CAS(tmp_path / "cas"), os.urandom(100_000)
    (tmp_path / "file").write_bytes(data)
    cas.reserve_bytes = shutil.disk_usage(tmp_path).total

    def copy():
        with Batch(cas, move=False) as batch, (tmp_path / "file").open("rb") as file:
            batch.add_copy(file.fileno())

    for store in (lambda: cas.put_bytes(data), lambda: cas.writer().write(data), copy):
        with pytest.raises(StorageFullError, match="keeps the last"):
            store()
    assert list(cas) == []


@pytest.mark.parametrize(("lacking_kib", "dropped"), [(30, ["/half.pt"]), (1_000, [])])
def test_only_a_file_that_has_filled_the_disk_is_dropped(tmp_path, lacking_kib, dropped):
    (upper := tmp_path / "upper").mkdir()
    (upper / "whole.pt").write_bytes(bytes(100 << 10))
    since_ns = (upper / "whole.pt").stat().st_ctime_ns + 1
    time.sleep(0.05)
    (upper / "half.pt").write_bytes(bytes(40 << 10))
    assert shed([(upper, "/")], lacking_kib << 10, since_ns=since_ns) == dropped
    assert (upper / "whole.pt").exists()
