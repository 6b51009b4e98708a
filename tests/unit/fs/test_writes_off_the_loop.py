"""Uploads and lazy reads leave it to threads to create and delete files, since a disk may hang."""

import hashlib
import os
import threading

import pytest

from hostd.control.objects.unfinished_uploads import UnfinishedUploads
from hostd.errors import BlobCorruptError
from hostd.fs import CAS, DirectorySource, Fetcher
from hostd.fs.chunks import BIG_BLOB_MIN, ChunkStore


def watch_writes(monkeypatch):
    """Return the set of the threads that create or delete a file from now on."""
    threads = set()
    real_open, real_unlink = os.open, os.unlink

    def noting_open(path, flags, *more, **options):
        if flags & os.O_CREAT:
            threads.add(threading.current_thread())
        return real_open(path, flags, *more, **options)

    def noting_unlink(path, **options):
        if not options:  # The finalizer of another test's store passes a directory.
            threads.add(threading.current_thread())
        real_unlink(path, **options)

    monkeypatch.setattr(os, "open", noting_open)
    monkeypatch.setattr(os, "unlink", noting_unlink)
    return threads


async def body(*pieces):
    for each in pieces:
        yield each


async def test_an_upload_is_stored_and_dropped_by_threads(tmp_path, monkeypatch):
    cas = CAS(tmp_path)
    uploads, empty = UnfinishedUploads(cas), f"sha256:{hashlib.sha256().hexdigest()}"
    threads = watch_writes(monkeypatch)
    with pytest.raises(BlobCorruptError):
        await uploads.receive("ann", empty, body(b"other"), 0)
    blob = (await uploads.receive("ann", empty, body(), 0)).blob
    assert cas.size(blob) == 0
    assert [each for each in (tmp_path / "tmp").rglob("*") if each.is_file()] == []
    assert threading.current_thread() not in threads


async def test_a_partial_file_is_created_by_a_thread(tmp_path, monkeypatch):
    here, there = CAS(tmp_path / "here"), CAS(tmp_path / "there")
    blob = there.put_bytes(b"x" * BIG_BLOB_MIN, sync=False)
    ChunkStore(here).keep(blob, ChunkStore(there).of(blob))
    fetcher = Fetcher(here, [DirectorySource(there.objects)], 60)
    threads = watch_writes(monkeypatch)
    await fetcher.fetch_chunk(blob, 1)
    assert fetcher.arriving(blob).holds(1)
    assert threading.current_thread() not in threads
