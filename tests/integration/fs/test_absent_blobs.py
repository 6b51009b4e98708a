"""Images whose blobs are on another host: served at once, fetched as they are read."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import shutil
import subprocess
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import pytest

from hostd.errors import StorageFullError
from hostd.fs import CAS, DirectorySource, ImageStore, Sink, mounting
from hostd.fs.chunks import CHUNK_BYTES
from hostd.ids import Digest, ImageId
from tests.integration.fs.fs_host import Host, until

pytestmark = pytest.mark.root

BIG_CHUNKS = 6


class Counting(DirectorySource):
    """Another host's blobs; counts requests, and can lose or damage what it sends."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.ranges: list[int] = []
        self.damage: set[int] = set()
        self.held: set[int] = set()
        """Chunks that never come."""

    async def fetch(
        self, d: Digest, sink: Sink, *, offset: int = 0, length: int | None = None
    ) -> None:
        if length is None:
            return await super().fetch(d, sink)
        number = offset // CHUNK_BYTES
        self.ranges.append(number)
        if number in self.held:
            await asyncio.get_running_loop().create_future()
        if number in self.damage:
            sink.write(bytes(length))
            return None
        return await super().fetch(d, sink, offset=offset, length=length)


@pytest.fixture(scope="module")
def tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Small files, and one of 22 MiB with a chunk of zeros."""
    top = tmp_path_factory.mktemp("tree")
    for number in range(40):
        (top / f"file{number}").write_bytes(os.urandom(3_000))
    with (top / "model").open("wb") as file:
        for number in range(BIG_CHUNKS):
            length = CHUNK_BYTES if number < BIG_CHUNKS - 1 else CHUNK_BYTES // 2
            file.write(bytes(length) if number == 4 else os.urandom(length))
    return top


@pytest.fixture
def away(tmp_path: Path, tree: Path) -> tuple[ImageId, Path]:
    """An image on another host, and that host's blobs."""
    cas = CAS(tmp_path / "away" / "cas")
    there = Host(tmp_path / "away", tmp_path, cas, ImageStore(cas, tmp_path / "away" / "images"))
    return there.save(tree), cas.objects


async def run_at(call: Callable[[], bytes]) -> bytes:
    return await asyncio.to_thread(call)


def range_of(path: Path, offset: int, size: int) -> bytes:
    with path.open("rb", buffering=0) as file:
        return os.pread(file.fileno(), size, offset)


async def test_image_of_another_host_is_served_at_once_and_equals_it(
    host: Host, tree: Path, away: tuple[ImageId, Path], way: str
) -> None:
    image, objects = away
    async with host.running(way, sources=[Counting(objects)]) as fs:
        root = await fs.mount_rootfs("root", [image])
        assert fs.statistics().fetch.fetched == 1, "the index and nothing else"
        command = ["diff", "-r", tree, root.path]
        await asyncio.to_thread(subprocess.run, command, check=True, timeout=60)
        await until(lambda: host.cas.invalid(host.images.blobs(image)) == [])
    async with host.running(way) as fs:
        root = await fs.mount_rootfs("root", [image])
        await asyncio.to_thread(subprocess.run, command, check=True, timeout=60)


async def test_big_file_is_read_before_it_is_complete(
    host: Host, tree: Path, away: tuple[ImageId, Path], mode: str
) -> None:
    image, objects = away
    source = Counting(objects)
    async with host.running(mode, sources=[source]) as fs:
        root = await fs.mount_rootfs("root", [image])
        offset = 3 * CHUNK_BYTES + 5
        found = await run_at(lambda: range_of(root.path / "model", offset, 100))
        assert found == range_of(tree / "model", offset, 100)
        assert source.ranges == [3]
        zeros = await run_at(lambda: range_of(root.path / "model", 4 * CHUNK_BYTES, 100))
        assert zeros == bytes(100)
        assert 4 not in source.ranges, "zeros are not fetched"


async def test_chunk_comes_once_for_all_readers_and_from_the_next_source_when_one_lies(
    host: Host, tree: Path, away: tuple[ImageId, Path], mode: str
) -> None:
    image, objects = away
    liar, honest = Counting(objects), Counting(objects)
    liar.damage = set(range(BIG_CHUNKS))
    liar.name = "liar"
    async with host.running(mode, sources=[liar, honest]) as fs:
        roots = [await fs.mount_rootfs(f"root{number}", [image]) for number in range(6)]
        reads = (run_at((root.path / "model").read_bytes) for root in roots)
        assert set(await asyncio.gather(*reads)) == {(tree / "model").read_bytes()}
        assert sorted(honest.ranges) == [0, 1, 2, 3, 5]


async def test_absent_blob_is_an_io_error_and_others_are_served(
    host: Host, away: tuple[ImageId, Path], mode: str
) -> None:
    image, objects = away
    source = Counting(objects)
    source.damage = {2}
    async with host.running(mode, sources=[source]) as fs:
        root = await fs.mount_rootfs("root", [image])
        blob = host.blob_of(image, b"/file7")
        (objects / blob[7:9] / blob[9:]).unlink()
        reads: Sequence[tuple[str, int]] = (("file7", 0), ("model", 2 * CHUNK_BYTES))
        for name, offset in reads:
            with pytest.raises(OSError, match="Input/output error") as caught:
                await run_at(lambda name=name, offset=offset: range_of(root.path / name, offset, 9))
            assert caught.value.errno == errno.EIO
        assert len(await run_at((root.path / "file8").read_bytes)) == 3_000
        assert len(await run_at(lambda: range_of(root.path / "model", 0, 9))) == 9


async def test_full_disk_is_an_io_error_until_there_is_space(
    tmp_path: Path, tree: Path, away: tuple[ImageId, Path], mode: str
) -> None:
    image, objects = away
    store = tmp_path / "here" / "cas"
    store.mkdir(parents=True)
    (tmp_path / "run").mkdir()
    mounting.mount("tmpfs", store, "tmpfs", flags=0, options="size=48m")
    try:
        cas = CAS(store)
        here = Host(store.parent, tmp_path / "run", cas, ImageStore(cas, store.parent / "images"))
        shutil.copytree(tmp_path / "away/images", store.parent / "images", dirs_exist_ok=True)
        async with here.running(mode, sources=[Counting(objects)]) as fs:
            root = await fs.mount_rootfs("root", [image])
            filler = store / "filler"
            _fill(filler)
            for name, offset in (("file7", 0), ("model", CHUNK_BYTES)):
                with pytest.raises(OSError, match="Input/output error"):
                    await asyncio.to_thread(range_of, root.path / name, offset, 9)
            assert isinstance(fs.fetch_failure(since=root), StorageFullError)
            filler.unlink()
            for name, offset in (("file7", 0), ("model", CHUNK_BYTES)):
                found = await asyncio.to_thread(range_of, root.path / name, offset, 9)
                assert found == range_of(tree / name, offset, 9)
        assert all(cas.verify(name) for name in cas)
        cas.close()
    finally:
        mounting.unmount_or_detach(store)


def _fill(path: Path) -> None:
    with path.open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while file.write(bytes(4096)):
            pass


async def test_reading_ahead_stops_when_the_file_is_closed(
    host: Host, away: tuple[ImageId, Path]
) -> None:
    image, objects = away
    source = Counting(objects)
    source.held = {2, 3, 5}
    async with host.running("fuse", sources=[source], timeout_s=60.0) as fs:
        root = await fs.mount_rootfs("root", [image])
        descriptor = await asyncio.to_thread(os.open, root.path / "model", os.O_RDONLY)
        for number in range(2):
            await asyncio.to_thread(os.pread, descriptor, 9, number * CHUNK_BYTES)
        await until(lambda: fs.statistics().fetch.running > 0)
        await asyncio.to_thread(os.close, descriptor)
        await until(lambda: fs.statistics().fetch.running == 0)


async def test_chunks_of_an_earlier_daemon_are_checked_and_used(
    host: Host, tree: Path, away: tuple[ImageId, Path], mode: str
) -> None:
    image, objects = away
    for expected in ([1, 3], [3]):
        source = Counting(objects)
        async with host.running(mode, sources=[source]) as fs:
            model = (await fs.mount_rootfs("root", [image])).path / "model"
            for offset in (CHUNK_BYTES, 3 * CHUNK_BYTES):
                found = await asyncio.to_thread(range_of, model, offset, 9)
                assert found == range_of(tree / "model", offset, 9)
            assert source.ranges == expected
        partial = host.cas.root / "partial" / host.blob_of(image, b"/model")[7:]
        with partial.open("r+b") as file:
            file.seek(3 * CHUNK_BYTES + 77)
            file.write(b"rot!")


async def test_big_file_that_is_stored_whole_while_it_arrives_has_no_holes(
    host: Host, tree: Path, away: tuple[ImageId, Path], mode: str
) -> None:
    image, objects = away
    content = (tree / "model").read_bytes()
    async with host.running(mode, sources=[Counting(objects)]) as fs:
        model = (await fs.mount_rootfs("root", [image])).path / "model"
        assert await asyncio.to_thread(range_of, model, 0, 9) == content[:9]
        host.cas.put_bytes(content)  # As a pull or a build of another image with this file does.
        is_same = await run_at(model.read_bytes) == content
        assert is_same


async def test_chunks_that_were_collected_as_garbage_are_fetched_again(
    host: Host, tree: Path, away: tuple[ImageId, Path], mode: str
) -> None:
    image, objects = away
    async with host.running(mode, sources=[Counting(objects)]) as fs:
        model = (await fs.mount_rootfs("root", [image])).path / "model"
        await asyncio.to_thread(range_of, model, CHUNK_BYTES, 9)
        host.images.chunks.partial_path(host.blob_of(image, b"/model")).unlink()
        for offset in (0, CHUNK_BYTES + CHUNK_BYTES // 2):
            found = await asyncio.to_thread(range_of, model, offset, 9)
            assert found == range_of(tree / "model", offset, 9)


async def test_the_next_image_looks_only_at_blobs_that_are_new_or_have_arrived(
    host: Host, source: Path, tmp_path: Path, mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("hostd.fs.layers.ABSENT_BLOBS_MIN", 1)
    cas = CAS(tmp_path / "away" / "cas")
    there = Host(tmp_path / "away", tmp_path, cas, ImageStore(cas, tmp_path / "away" / "images"))
    first = there.save(source)
    (source / "new").write_bytes(os.urandom(3_000))
    second = there.save(source)
    absent, arrived, new = (there.blob_of(second, e) for e in (b"/big", b"/dir/other", b"/new"))
    looked_at: set[Digest] = set()
    invalid = host.cas.invalid

    def note_and_look(digests: Iterable[Digest], **options: bool) -> list[Digest]:
        names = list(digests)
        looked_at.update(names)
        return invalid(names, **options)

    async with host.running(mode, sources=[DirectorySource(cas.objects)]) as fs:
        await fs.mount_rootfs("first", [first])
        await fs.have_blob(arrived)
        monkeypatch.setattr(host.cas, "invalid", note_and_look)
        root = await fs.mount_rootfs("second", [second])
        assert looked_at & {absent, arrived, new} == {arrived, new}
        assert await run_at((root.path / "big").read_bytes) == (source / "big").read_bytes()
