"""A guest gets what a start reads first in a few round trips to the lab, not one for each file."""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from pathlib import Path

import pytest

from hostd.errors import InvalidError
from hostd.fs import Fetcher
from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.fs.fetching import trace_reads
from hostd.fs.fetching.trace_reads import Part, parts_of, reads_of
from hostd.peer import bulk
from hostd.peer.exchange import BlobServer, sources_of
from hostd.peer.first_reads import LabTraces, offer_traces
from tests.integration.fs.fs_host import until
from tests.integration.fs.test_traces import Book, new_host
from tests.unit.peer.hosts_on_loopback import hosts, meet

pytestmark = pytest.mark.root

FILES = 256


async def test_first_reads_of_one_guest_are_sent_ahead_to_the_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (top := tmp_path / "tree").mkdir()
    for number in range(FILES + 10):
        (top / str(number)).write_bytes(os.urandom(2_000))
    lab, book, trips = new_host(tmp_path / "lab"), Book(), Counter()
    image = lab.save(top)
    blobs = [lab.blob_of(image, b"/%d" % number) for number in range(FILES + 10)]
    for name in ("peer.bulk.DIAL_TIMEOUT_S", "peer.exchange.ASK_TIMEOUT_S"):
        monkeypatch.setattr(f"hostd.{name}", 60)
    monkeypatch.setattr("hostd.peer.first_reads.TIMEOUT_S", 60)
    read = bulk.BulkClient.read
    monkeypatch.setattr(bulk.BulkClient, "read", lambda *a: trips.update(["bulk"]) or read(*a))

    async with hosts(tmp_path, 1, 2) as (leader, *guests):
        BlobServer(lab.cas, lab.images, Fetcher(lab.cas, [], 60), None).offer(leader)
        offer_traces(book, lab.file_system("fuse"), lab.images, leader)
        opened = leader.opened
        leader.opened = lambda channel, peer: (
            trips.update([channel.service]),
            opened(channel, peer),
        )
        counts = []
        for peers in guests:  # One after the other: neither has a neighbour.
            guest, traces = new_host(tmp_path / str(len(counts))), LabTraces()
            traces.offer(peers)
            BlobServer(guest.cas, guest.images, Fetcher(guest.cas, [], 60), None).offer(peers)
            meet(leader, peers)
            await peers.wait_connected(leader.host_id)
            trips.clear()
            sources = sources_of(peers)
            async with guest.running("auto", sources=sources, traces=traces, timeout_s=60) as fs:
                root = await fs.mount_rootfs("job", [image], function="train")
                if book.kept:
                    await until(lambda cas=guest.cas: all(map(cas.has, blobs[:FILES])))
                for number in range(FILES):
                    data = await asyncio.to_thread((root.path / str(number)).read_bytes)
                    assert data == (top / str(number)).read_bytes()
                await fs.unmount_rootfs(root)
            assert not any(map(guest.cas.has, blobs[FILES:]))
            counts.append(trips.total())
        assert counts[0] > FILES
        assert counts[1] <= 20, trips  # Manifest, index, trace, and two for each 64 files.

        with pytest.raises(InvalidError, match="does not have"):
            await traces.record(image, "train", [2**40])


async def test_a_guest_inherits_the_reads_of_a_related_image_and_learns_nothing_else_of_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("hostd.peer.first_reads.TIMEOUT_S", 60)
    monkeypatch.setattr(trace_reads, "LIBRARY_BYTES_MAX", BIG_BLOB_MIN)
    (top := tmp_path / "tree").mkdir()
    for name in ("read", "unread", "private"):
        (top / name).write_bytes(os.urandom(2_000))
    (top / "library").write_bytes(os.urandom(BIG_BLOB_MIN + 1))
    lab, book = new_host(tmp_path / "lab"), Book()
    earlier = lab.save(top)
    read, private, library = (lab.blob_of(earlier, e) for e in (b"/read", b"/private", b"/library"))
    used = [Part(private), Part(read), Part(library, 2)]
    await book.record(earlier, "train", reads_of(lab.images.open_index(earlier), used))
    (top / "private").unlink()
    (top / "added").write_bytes(os.urandom(2_000))
    image = lab.save(top)

    async with hosts(tmp_path, 1, 1) as (leader, peers):
        offer_traces(book, lab.file_system("fuse"), lab.images, leader)
        (traces := LabTraces()).offer(peers)
        meet(leader, peers)
        await peers.wait_connected(leader.host_id)
        ((named, reads),) = await traces.related(image, "train", any_name=False)
        assert named == image
        parts = parts_of(lab.images.open_index(image), reads)
        assert list(parts) == [Part(read), Part(library), Part(library, 2)]

        await traces.find(image, "train")
        await traces.record(image, "train", reads)
        assert await traces.find(image, "train") == (reads, True)
        for wrong in (-1, reads[0] | 1 << 48):  # The second is a chunk of a small file.
            with pytest.raises(InvalidError, match="does not have"):
                await traces.record(image, "train", [wrong])
