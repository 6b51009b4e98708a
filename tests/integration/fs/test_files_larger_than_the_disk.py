"""Open files give their chunks back, and their readers get the right bytes all the same."""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path

import pytest

from hostd.errors import StorageFullError
from hostd.fs import CAS, DirectorySource, Fetcher, ImageStore
from hostd.fs.bigfiles import BigFiles
from hostd.fs.chunks import CHUNK_BYTES
from tests.integration.fs.fs_host import Host
from tests.support.disks import MIB, ext4_disk

pytestmark = pytest.mark.root

CHUNKS = 48
SHARDS = [f"shard{number}" for number in range(6)]
READER = """
import mmap, os, random, sys
how, root, tree, *names = sys.argv[1:]
files = [[os.open(f"{top}/{name}", os.O_RDONLY) for top in (root, tree)] for name in names]
for served, original in files * 2:
    os.posix_fadvise(served, 0, 0, os.POSIX_FADV_DONTNEED)
    offsets = range(0, os.fstat(original).st_size, 999_999)
    with mmap.mmap(served, 0, prot=mmap.PROT_READ) as mapped:
        for at in random.sample(offsets, 30) if how == "random" else offsets:
            found = mapped[at : at + 999_999] if how == "mmap" else os.pread(served, 999_999, at)
            assert found == os.pread(original, 999_999, at), at
"""


class Away:
    """Another host, which has one huge file and some shards."""

    def __init__(self, top: Path) -> None:
        self.tree = top / "tree"
        self.tree.mkdir()
        block = os.urandom(CHUNK_BYTES - 8)
        for name, count in {"huge": CHUNKS, **dict.fromkeys(SHARDS, 5)}.items():
            with (self.tree / name).open("wb") as file:
                file.writelines(os.urandom(7) + block for _ in range(count))
        cas = CAS(top / "cas")
        self.host = Host(top, top, cas, ImageStore(cas, top / "images"))
        self.image = self.host.save(self.tree)
        self.huge = self.host.blob_of(self.image, b"/huge")
        self.sources = [DirectorySource(cas.objects)]

    async def read(self, root: Path, how: str, *names: str) -> None:
        """Compare the files twice, and keep all of them open meanwhile."""
        command = (sys.executable, "-c", READER, how, root, self.tree, *names)
        assert await (await asyncio.create_subprocess_exec(*command)).wait() == 0

    def fetcher_on(self, host: Host) -> Fetcher:
        host.images.adopt(self.image, self.host.images.text(self.image))
        return Fetcher(host.cas, self.sources, 60.0)


@pytest.fixture(scope="module")
def away(tmp_path_factory: pytest.TempPathFactory) -> Away:
    return Away(tmp_path_factory.mktemp("away"))


@pytest.fixture
def small(tmp_path: Path):
    (tmp_path / "run").mkdir()
    with ext4_disk(tmp_path / "data", 64) as data:
        cas = CAS(data / "cas")
        cas.reserve_bytes = 4 * MIB
        yield Host(data, tmp_path / "run", cas, ImageStore(cas, data / "images"))
        cas.close()


async def test_readers_share_a_file_three_times_the_disk(small: Host, away: Away, mode: str):
    async with small.running(mode, sources=away.sources, timeout_s=60.0) as fs:
        root = (await fs.mount_rootfs("root", [away.image])).path
        await asyncio.gather(*(away.read(root, how, "huge") for how in ("read", "mmap", "random")))
    assert not small.cas.has(away.huge)


async def test_each_pass_fetches_the_file_about_once(small: Host, away: Away):
    async with small.running("erofs", sources=away.sources, timeout_s=60.0) as fs:
        await away.read((await fs.mount_rootfs("root", [away.image])).path, "read", "huge")
        assert CHUNKS < fs.statistics().fetch.chunks <= 2.2 * CHUNKS


async def test_shards_that_are_all_kept_open_need_not_fit(small: Host, away: Away):
    async with small.running("erofs", sources=away.sources, timeout_s=60.0) as fs:
        await away.read((await fs.mount_rootfs("root", [away.image])).path, "mmap", *SHARDS)


async def test_whole_copy_that_cannot_fit_is_refused_before_its_bytes(small: Host, away: Away):
    fetcher = away.fetcher_on(small)
    with pytest.raises(StorageFullError):
        await fetcher.fetch(away.huge)
    assert fetcher.statistics().chunks == 0


async def test_next_daemon_drops_a_chunk_that_hostd_fs_knows(host: Host, away: Away):
    fetchers = [away.fetcher_on(host)]
    files = BigFiles(
        host.cas,
        fetch_chunk=lambda d, number: fetchers[-1].fetch_chunk(d, number),
        released=lambda _: None,
        read_in_thread=asyncio.to_thread,
    )
    first = bytes(await files.read(away.huge, CHUNK_BYTES - 50, 100))
    fetchers.append(away.fetcher_on(host))
    assert await fetchers[-1].partials.shed(1 << 40) == 2 * CHUNK_BYTES
    assert host.images.chunks.partial_path(away.huge).stat().st_blocks * 512 < MIB
    assert bytes(await files.read(away.huge, CHUNK_BYTES - 50, 100)) == first
    files.release(away.huge)
