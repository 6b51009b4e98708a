"""The small files of an upload are checked and written by the pool, as they arrive."""

import hashlib
import os

import pytest

from hostd.control.objects import upload_groups
from hostd.control.objects.upload_groups import UploadGroup
from hostd.errors import BlobCorruptError
from hostd.fs import CAS
from tests.support.pool_use import kill_workers, record_kinds


def packed(content, claimed=None):
    name = hashlib.sha256(content if claimed is None else claimed).hexdigest()
    return b'{"digest":"sha256:%b","size_bytes":%d}\n%b' % (name.encode(), len(content), content)


async def store(cas, data, *, piece_bytes=70_001, between=lambda: None):
    async def body():
        for at in range(0, len(data), piece_bytes):
            between()
            yield [data[at : at + piece_bytes]]

    group = UploadGroup(cas, "ann", len(data))
    return [each async for some in group.store(body()) for each in some]


@pytest.mark.parametrize("piece_bytes", [7, 70_001])
async def test_a_small_group_starts_no_process(tmp_path, monkeypatch, piece_bytes):
    cas, kinds = CAS(tmp_path), record_kinds(monkeypatch)
    files = [b"", os.urandom(900), b"twice", b"twice"]
    uploads = await store(cas, b"".join(map(packed, files)), piece_bytes=piece_bytes)
    assert [cas.read(each.digest) for each in uploads] == files
    assert kinds == set()


async def test_a_large_group_outlasts_the_death_of_the_pools_processes(tmp_path, monkeypatch):
    monkeypatch.setattr(upload_groups, "POOLED_BYTES_MIN", 100_000)
    cas, kinds = CAS(tmp_path), record_kinds(monkeypatch)
    files = [os.urandom(5_000) for _ in range(40)]
    uploads = await store(cas, b"".join(map(packed, files)), between=kill_workers)
    assert [cas.read(each.digest) for each in uploads] == files
    assert kinds == {"storing uploads"}


async def test_the_pool_names_the_file_that_does_not_fit_its_checksum(tmp_path, monkeypatch):
    monkeypatch.setattr(upload_groups, "POOLED_BYTES_MIN", 0)
    with pytest.raises(BlobCorruptError, match=hashlib.sha256(b"claimed").hexdigest()):
        await store(CAS(tmp_path), packed(b"good") + packed(b"other", b"claimed"))


async def test_an_upload_mends_a_damaged_blob_and_leaves_a_sound_one_alone(tmp_path):
    cas, files = CAS(tmp_path), [os.urandom(100), os.urandom(100)]
    damaged, sound = map(cas.put_bytes, files)
    cas.path(damaged).chmod(0o600)
    cas.path(damaged).write_bytes(b"torn")
    inode = cas.path(sound).stat().st_ino
    await store(cas, b"".join(map(packed, files)))
    assert cas.read(damaged) == files[0]
    assert cas.path(sound).stat().st_ino == inode
