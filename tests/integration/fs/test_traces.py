"""Traces: what the first start of a function read is fetched for the next one before it asks."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from pathlib import Path
from unittest import mock

import pytest

from hostd.fs import CAS, DirectorySource, ImageStore
from hostd.fs.chunks import CHUNK_BYTES
from hostd.ids import ImageId
from tests.integration.fs.fs_host import Host, until

pytestmark = pytest.mark.root


class Book:
    """Traces of a cluster, in memory."""

    def __init__(self) -> None:
        self.kept: dict[tuple[ImageId, str], Sequence[int]] = {}

    async def find(self, image: ImageId, function: str) -> tuple[Sequence[int], bool]:
        own = self.kept.get((image, function))
        others = (reads for key, reads in self.kept.items() if key[0] == image)
        return own or next(others, ()), own is not None

    async def record(self, image: ImageId, function: str, reads: Sequence[int]) -> None:
        self.kept[image, function] = reads

    async def related(self, image, function, *, any_name):
        return [(key[0], reads) for key, reads in self.kept.items() if key != (image, function)]


@pytest.fixture
def many(tmp_path: Path) -> Path:
    top = tmp_path / "many"
    top.mkdir()
    for number in range(100):
        (top / f"{number:02}").write_bytes(os.urandom(2_000))
    with (top / "library").open("wb") as file:
        file.write(os.urandom(17 << 20))
    return top


def new_host(top: Path) -> Host:
    (top / "run").mkdir(parents=True)
    cas = CAS(top / "data" / "cas")
    return Host(top / "data", top / "run", cas, ImageStore(cas, top / "data" / "images"))


def names_of(host: Host, image: ImageId, reads: Sequence[int]) -> list[bytes]:
    paths = {nid: path for path, nid in host.images.open_index(image).walk()}
    return [paths[nid] for nid in reads]


async def read(root: Path, *names: str) -> None:
    for name in names:
        await asyncio.to_thread((root / name).read_bytes)


async def test_first_start_is_recorded_in_order_and_replayed_elsewhere(
    tmp_path: Path, many: Path, mode: str
) -> None:
    here, there, book = new_host(tmp_path / "here"), new_host(tmp_path / "there"), Book()
    image = here.save(many)
    async with here.running(mode, traces=book) as fs:
        first = await fs.mount_rootfs("first", [image], function="f")
        second = await fs.mount_rootfs("second", [image], function="f")
        await read(second.path, "99")
        await read(first.path, "42", "07", "library", "42", "13")
        await fs.unmount_rootfs(first)
        assert names_of(here, image, book.kept[image, "f"]) == [b"/42", b"/07", b"/library", b"/13"]

    source = DirectorySource(here.cas.objects)
    async with there.running(mode, traces=book, sources=[source]) as fs:
        root = await fs.mount_rootfs("root", [image], function="f")
        wanted = [there.blob_of(image, name) for name in (b"/42", b"/07", b"/13", b"/library")]
        await until(lambda: all(map(there.cas.has, wanted)))
        assert not there.cas.has(there.blob_of(image, b"/99"))
        assert fs.statistics().fetch.batches == 1
        await read(root.path, "42", "99", "library")
        await fs.unmount_rootfs(root)
    assert list(book.kept) == [(image, "f")], "a function is recorded once"


async def test_function_without_a_trace_gets_the_images_and_is_recorded(
    tmp_path: Path, many: Path
) -> None:
    here, there, book = new_host(tmp_path / "here"), new_host(tmp_path / "there"), Book()
    image = here.save(many)
    here.images.open_index(image)
    nid = here.images.open_index(image).resolve(b"/50")
    assert nid is not None
    book.kept[image, "other"] = (nid,)
    source = DirectorySource(here.cas.objects)
    async with there.running("erofs", traces=book, sources=[source]) as fs:
        root = await fs.mount_rootfs("root", [image], function="f")
        await until(lambda: there.cas.has(there.blob_of(image, b"/50")))
        await read(root.path, "01")
        await fs.unmount_rootfs(root)
    assert names_of(here, image, book.kept[image, "f"]) == [b"/01"]


async def test_a_cold_hosts_misses_are_fetched_ahead_for_the_next_image(
    tmp_path, many, mode, monkeypatch
):
    for module in ("tracing", "fetching.trace_reads"):
        monkeypatch.setattr(f"hostd.fs.{module}.LIBRARY_BYTES_MAX", 16 << 20)
    builder, first, second = (new_host(tmp_path / name) for name in "abc")
    image = builder.save(many)
    (many / "0-one-more-package").write_bytes(os.urandom(2_000))
    later = builder.save(many)
    book = Book()
    options = {"traces": book, "sources": [DirectorySource(builder.cas.objects)]}
    used = [f"{number:02}" for number in range(40)]

    def start(root):
        for name in used:
            assert (root / name).read_bytes() == (many / name).read_bytes()
        with (root / "library").open("rb", buffering=0) as file:
            return os.pread(file.fileno(), 100, 2 * CHUNK_BYTES + 8_192)

    async with first.running(mode, **options) as fs:
        root = await fs.mount_rootfs("root", [image], function="work", records="never")
        await asyncio.to_thread(start, root.path)
        await fs.unmount_rootfs(root)
        await until(lambda: len(book.kept.get((image, "work"), ())) == len(used) + 2)
        assert fs.statistics().fetch.batches == 0

    async with second.running(mode, **options) as fs:
        root = await fs.mount_rootfs("root", [later], function="work", records="never")
        wanted = [second.blob_of(later, f"/{name}".encode()) for name in used]
        await until(lambda: all(map(second.cas.has, wanted)) and fs.statistics().fetch.chunks)
        await until(lambda: not fs.statistics().fetch.running)
        before = fs.statistics().fetch
        assert (before.batches, before.chunks) == (1, 1)
        assert await asyncio.to_thread(start, root.path) == start(many)
        assert fs.statistics().fetch == before
        await fs.unmount_rootfs(root)


@pytest.mark.parametrize("records", ["large", "never"])
async def test_a_host_that_has_a_small_image_looks_for_no_trace(tmp_path, many, records):
    here, book = new_host(tmp_path / "here"), mock.AsyncMock()
    image = here.save(many)
    async with here.running("auto", traces=book, sources=[DirectorySource(here.cas.objects)]) as fs:
        root = await fs.mount_rootfs("root", [image], function="work", records=records)
        await read(root.path, "01")
        await fs.unmount_rootfs(root)
    assert not book.find.called
    assert not book.record.called


async def test_only_the_first_jobs_of_a_large_image_are_recorded(tmp_path, many, monkeypatch):
    monkeypatch.setattr("hostd.fs.tracing.LARGE_IMAGE_BYTES", 1 << 20)
    here, book = new_host(tmp_path / "here"), Book()
    image = here.save(many)
    async with here.running(
        "erofs", traces=book, sources=[DirectorySource(here.cas.objects)]
    ) as fs:
        for name in "aabcdef":
            root = await fs.mount_rootfs(
                os.urandom(4).hex(), [image], function=name, records="large"
            )
            await read(root.path, "01")
            await fs.unmount_rootfs(root)
    assert [name for _, name in book.kept] == list("abcd")
