"""The life of a store: what garbage collection, eviction and scrubbing take, and what they never do."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Collection
from pathlib import Path

import pytest

from hostd.errors import TimeoutError
from hostd.fs import CAS, DirectorySource, Fetcher, ImageStore, Tree
from hostd.fs.chunks import BIG_BLOB_MIN, ChunkStore
from hostd.fs.recent import Recent
from hostd.ids import Digest, ImageId
from hostd.model import ImageConfig
from tests.support.storage_hosts import Named, storage_of

OLD_S = 3 * 24 * 3600


class Keeping(DirectorySource):
    """An external store that keeps what it has."""

    role = "owner"

    def confirmed_lately(self, digests, within_s):
        return set()

    async def confirm(self, digests: Collection[Digest]) -> set[Digest]:
        return {d for d in digests if (self._directory / d[7:9] / d[9:]).exists()}


class Host:
    """A store with two images, its keeper, and a second host with the same blobs."""

    def __init__(self, top: Path, monkeypatch: pytest.MonkeyPatch, budget_bytes: int = 0) -> None:
        self.cas = CAS(top / "cas")
        self.other = CAS(top / "other" / "cas")
        self.images = ImageStore(self.cas, top / "images")
        self.roots = Named()
        self.old, self.new = self.image(b"old"), self.image(b"new")
        os.utime(top / "images" / f"{self.old}.json", (1, 1))
        for blob in self.cas:
            self.other.put_bytes(self.cas.read(blob))
        self.fetcher = Fetcher(self.cas, [Keeping(self.other.objects)], 5.0)
        storage = storage_of(
            self.images, self.fetcher, named=self.roots, external=self.fetcher.sources[0]
        )
        self.keeper, self.local = storage.keeper, storage.local
        self.local.budget_bytes = budget_bytes
        # A file's ctime cannot be set: the test lives some days later instead.
        later = time.time_ns() + OLD_S * 10**9
        monkeypatch.setattr("time.time_ns", lambda: later)
        self.forget_what_was_wanted()

    def forget_what_was_wanted(self) -> None:
        self.cas._wanted = Recent(3600)

    def image(self, name: bytes) -> ImageId:
        tree = Tree()
        for number in range(4):
            content = b"%s %d" % (name, number) + bytes(20_000)
            blob = self.cas.put_bytes(content)
            tree.root.children[b"%d" % number] = self.images.file_node(blob, mtime_ns=0)
        return self.images.save(tree, ImageConfig())

    def lacks(self, image: ImageId) -> int:
        return len(self.cas.invalid(self.images.blobs(image)))


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    return Host(tmp_path, monkeypatch)


async def test_collection_deletes_what_nobody_needs_and_nothing_else(host: Host) -> None:
    loose, kept = host.cas.put_bytes(b"loose" * 999), host.cas.put_bytes(b"kept" * 999)
    host.forget_what_was_wanted()
    host.roots.images, host.roots.blobs = {host.new}, {kept}
    plan = await host.keeper.collect(dry_run=True)
    assert (plan.blobs, plan.images) == (6, 1)
    assert host.cas.has(loose)
    done = await host.keeper.collect()
    assert done == plan
    assert host.images.list() == [host.new]
    assert host.lacks(host.new) == 0
    assert host.cas.has(kept)
    assert not host.cas.has(loose)
    assert (await host.keeper.collect()).blobs == 0


async def test_young_blobs_and_those_somebody_asked_for_stay(host: Host) -> None:
    assert (await host.keeper.collect(grace_s=2 * OLD_S)).blobs == 0
    loose = host.cas.put_bytes(b"loose" * 999)
    host.forget_what_was_wanted()
    assert host.cas.put_bytes(b"loose" * 999) == loose, "a build finds its content here already"
    await host.keeper.collect()
    assert host.cas.has(loose)


@pytest.mark.parametrize("way", ["released", "deleted"])
async def test_a_blob_without_a_grace_period_stays_if_it_is_stored_during_the_collection(
    host, monkeypatch, way
):
    monkeypatch.undo()
    again, *others = blobs = host.images.open_index(host.old).digests()
    host.forget_what_was_wanted()

    async def store_again():
        await asyncio.sleep(0.05)  # The kernel dates files by a coarse clock.
        with host.cas.writer() as writer:
            writer.write(host.other.read(again))
            writer.commit()
        return await Named().needed()

    host.roots.needed = store_again
    keeper = host.keeper
    await (keeper.release(blobs) if way == "released" else keeper.collect(deleted=[host.old]))
    assert host.cas.has(again)
    assert not any(map(host.cas.has, others))


async def test_root_that_cannot_answer_stops_the_collection(host: Host) -> None:
    host.roots.error = TimeoutError("the leader does not answer")
    with pytest.raises(TimeoutError):
        await host.keeper.collect()
    assert host.lacks(host.old) == 0


async def test_room_is_made_from_the_image_that_is_not_in_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = Host(tmp_path, monkeypatch, budget_bytes=130_000)
    host.local.roots = [Named([host.new])]
    old = host.images.open_index(host.old).digests()
    with host.cas.path(min(old)).open("rb"):
        await host.keeper.keep_budget()
    assert len(host.cas.invalid(old)) == 3, "one is open"
    assert host.lacks(host.new) == 0
    assert (await host.keeper.keep_budget()).blobs == 0


async def test_nothing_goes_that_no_other_host_keeps_nor_an_index_in_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = Host(tmp_path, monkeypatch, budget_bytes=1)
    blobs = set(host.cas)
    host.local.roots = [Named([host.old, host.new])]
    only_here = next(iter(host.images.open_index(host.new).digests()))
    host.other.delete(only_here)
    done = await host.keeper.keep_budget()
    indexes = {Digest(host.images.manifest(image).index) for image in (host.old, host.new)}
    assert set(host.cas) == {only_here, *indexes}
    assert done.blobs == len(blobs) - 3


async def begin_big_blob(host: Host) -> Digest:
    """A blob of the other host, of which this one has the first chunk."""
    big = host.other.put_bytes(b"x" * BIG_BLOB_MIN)
    host.images.chunks.keep(big, ChunkStore(host.other).of(big))
    await host.fetcher.fetch_chunk(big, 0)
    return big


async def test_incomplete_blob_makes_room_and_comes_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = Host(tmp_path, monkeypatch, budget_bytes=1 << 20)
    big = await begin_big_blob(host)
    assert (await host.keeper.keep_budget()).blobs == 1
    assert (await host.keeper.use()).partial == 0
    await host.fetcher.fetch(big)
    assert host.cas.verify(big)


async def test_part_of_a_blob_that_is_here_whole_is_garbage(host: Host) -> None:
    host.roots.blobs = {await begin_big_blob(host)}
    await host.keeper.collect()
    assert (await host.keeper.use()).partial == 1
    host.cas.put_bytes(b"x" * BIG_BLOB_MIN)
    await host.keeper.collect()
    assert (await host.keeper.use()).partial == 0


LOOKS_WHILE_ANOTHER_OPENS = """
import fcntl, os, sys
from hostd.fs.reclaim.eviction import is_open

def opened_meanwhile(frame, event, function):
    if event == "c_call" and function is fcntl.fcntl and "fd" in frame.f_locals:
        if fcntl.fcntl(frame.f_locals["fd"], fcntl.F_GETLEASE) == fcntl.F_WRLCK:
            try:
                os.open(sys.argv[1], os.O_RDONLY | os.O_NONBLOCK)
            except BlockingIOError:
                print("held")

sys.setprofile(opened_meanwhile)
is_open(sys.argv[1])
"""


def test_file_that_is_opened_while_it_is_looked_at_does_not_end_the_daemon(tmp_path: Path) -> None:
    (tmp_path / "blob").touch()
    command = [sys.executable, "-c", LOOKS_WHILE_ANOTHER_OPENS, tmp_path / "blob"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout) == (0, "held\n")


async def test_bit_that_rots_without_a_trace_is_found_and_replaced(host: Host) -> None:
    blob = next(iter(host.images.open_index(host.new).digests()))
    path = host.cas.path(blob)
    good, status = path.read_bytes(), path.stat()
    path.chmod(0o644)
    path.write_bytes(good[:-1] + b"\1")
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    host.cas.record([(bytes.fromhex(blob[7:]), _stamp(path))])
    assert host.cas.is_verified(blob), "nothing but reading it tells"
    found = [each async for each in host.keeper.verify()][-1]
    assert (found.damaged, found.healed, found.done) == ((blob,), 1, 1.0)
    assert path.read_bytes() == good
    assert (await host.keeper.use()).quarantined == 1


async def test_scrub_goes_on_when_the_disk_is_full(host: Host) -> None:
    (host.cas.root / "scrubbed").symlink_to("/dev/full")
    found = [each async for each in host.keeper.verify()][-1]
    assert (found.blobs, found.done) == (10, 1.0)


def _stamp(path: Path) -> bytes:
    from hostd.fs.stamps import stamp_of

    return stamp_of(path.stat())


@pytest.mark.parametrize(("hours", "is_kept"), [(0.5, True), (2, False)])
async def test_garbage_of_some_hours_goes_inside_a_write_that_lacks_room(
    host: Host, monkeypatch: pytest.MonkeyPatch, hours: float, is_kept: bool
) -> None:
    garbage = host.cas.put_bytes(b"only here" * 999)
    later = time.time_ns() + int(hours * 3600 - OLD_S) * 10**9
    monkeypatch.setattr("time.time_ns", lambda: later)
    running = asyncio.create_task(host.keeper.room.run())
    await asyncio.sleep(0)
    await asyncio.to_thread(host.cas.reclaimer.make_room_from_thread, lambda: host.cas.has(garbage))
    running.cancel()
    assert host.cas.has(garbage) is is_kept
