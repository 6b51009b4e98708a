"""Large files cost what has changed in them, and their holes are not read."""

import os
import random
import stat

import pytest
from blake3 import blake3

from hostd.fs.batch import Batch
from hostd.fs.cas import CAS, hash_fd
from hostd.fs.tree import Node
from hostd.fs.versions.pieces import joined, pieces_of, stored_file

MIB = 1 << 20


@pytest.fixture
def cas(tmp_path):
    return CAS(tmp_path / "cas")


def store(cas, path, before):
    with path.open("rb") as file, Batch(cas, move=False) as batch:
        node = stored_file(Node(mode=stat.S_IFREG), file.fileno(), batch, cas, before)
        batch.commit()
    return node


def test_any_series_of_changes_in_place_gives_the_files_content(cas, tmp_path):
    draw, path = random.Random(1), tmp_path / "file"
    path.write_bytes(draw.randbytes(6 * MIB))
    node, in_pieces = store(cas, path, None), 0
    for _ in range(20):
        size = path.stat().st_size
        with path.open("r+b") as file:
            file.seek(draw.choice([draw.randrange(size), size]))
            file.write(draw.randbytes(draw.choice([1, 700, 5_000, 300_000])))
            if draw.random() < 0.2:
                file.truncate(size // MIB * MIB + draw.choice([0, 10]))
        node = store(cas, path, node)
        in_pieces += bool(node.pieces)
        parts = (cas.read(each.digest) if each.digest else each.data for each in pieces_of(node))
        assert b"".join(parts) == path.read_bytes()
        assert cas.read(joined(cas, node, sync=False).digest) == path.read_bytes()
    assert in_pieces > 15


@pytest.mark.parametrize(("room_mib", "has_pieces"), [(30, False), (100, True)])
def test_a_changed_file_stays_one_blob_on_a_short_disk(cas, tmp_path, room_mib, has_pieces):
    """Joined copies of a checkpoint would fill that disk, because they do not give way."""
    path, weights = tmp_path / "file", os.urandom(6 * MIB)
    path.write_bytes(b"1" + weights)
    before = store(cas, path, None)
    cas.room = lambda _: room_mib * MIB
    path.write_bytes(b"2" + weights)
    assert bool(store(cas, path, before).pieces) == has_pieces


def test_a_file_that_is_written_anew_stays_one_blob(cas, tmp_path):
    path, node = tmp_path / "file", None
    for _ in range(2):
        path.write_bytes(os.urandom(6 * MIB))
        node = store(cas, path, node)
    assert not node.pieces


@pytest.mark.parametrize("data_at", [0, 20 * MIB + 5, 64 * MIB - 4])
def test_a_hash_reads_only_the_parts_that_have_data(tmp_path, monkeypatch, data_at):
    with (path := tmp_path / "file").open("wb") as file:
        file.truncate(64 * MIB)
        os.pwrite(file.fileno(), b"data", data_at)
    read, pread = [], os.pread
    monkeypatch.setattr(os, "pread", lambda *words: read.append(pread(*words)) or read[-1])
    with path.open("rb") as file:
        found = hash_fd(file.fileno(), os.fstat(file.fileno()))
        assert found == blake3(file.read()).hexdigest()
    assert sum(map(len, read)) <= 8 * MIB
