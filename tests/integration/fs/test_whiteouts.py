"""The FUSE way for images that are all here: the kernel reads the store, which whiteouts hide."""

import asyncio
import errno
import os
import threading

import pytest

from hostd.fs import DirectorySource, layers
from tests.integration.fs.fs_host import copy_of_objects, until
from tests.integration.fs.test_mount_ways import refuse_erofs
from tests.integration.fs.test_roots import facts

pytestmark = pytest.mark.root

WAY = "fuse+whiteouts"


def is_bypassed(root) -> bool:
    with open("/proc/self/mountinfo") as mounts:
        return any(f" {root.path} " in line and "/whiteouts:" in line for line in mounts)


async def read(path):
    return await asyncio.to_thread(path.read_bytes)


@pytest.mark.parametrize("has_erofs", [True, False])
async def test_the_root_is_the_image_and_the_store_cannot_be_reached(
    host, source, monkeypatch, has_erofs
):
    if not has_erofs:
        refuse_erofs(monkeypatch)
    image = host.save(source)
    secret = host.cas.put_bytes(b"of another image" * 100).removeprefix("blake3:")
    async with host.running(WAY) as fs:
        root = await fs.mount_rootfs("root", [image])
        assert is_bypassed(root)
        assert await asyncio.to_thread(facts, root.path) == facts(source)
        assert await read(root.path / "big") == (source / "big").read_bytes()

        def look_behind_the_whiteout():
            pair = root.path / secret[:2]
            seen = [(pair / secret[2:]).exists()]
            pair.mkdir()
            seen += [(pair / secret[2:]).exists(), *os.listdir(pair)]
            pair.rmdir()
            (root.path / "dir").rename(pair)
            return [*seen, (pair / secret[2:]).exists(), sorted(os.listdir(pair))]

        seen = await asyncio.to_thread(look_behind_the_whiteout)
        assert seen == [False, False, False, ["other", "small"]]
        assert await read(root.path / secret[:2] / "other") == (source / "dir/other").read_bytes()
    assert host.mounts() == []


@pytest.mark.parametrize("has_memory", [True, False])
async def test_no_root_waits_for_the_tmpfs_of_a_large_image(host, source, monkeypatch, has_memory):
    refuse_erofs(monkeypatch)
    monkeypatch.setattr(layers, "AT_ONCE_ENTRIES_MAX", 1)
    image, real, tries, may_end = host.save(source), layers.mount_index, [], threading.Event()

    def mount_index(*args):
        tries.append(args)
        assert may_end.wait(60)
        if not has_memory:
            raise OSError(errno.ENOMEM, "refused by the test")
        real(*args)

    monkeypatch.setattr(layers, "mount_index", mount_index)
    async with host.running(WAY) as fs:
        # Before the fetcher runs, no background work begins, and only the next mount asks again.
        await until(lambda: fs._ready_layers._fetcher._tasks is not None)
        await fs.prepare_image(image)
        await until(lambda: tries)
        early = await fs.mount_rootfs("early", [image])
        may_end.set()
        layer = fs._ready_layers._layers[image, "tmpfs"]
        await until(lambda: not layer.is_coming)
        late = await fs.mount_rootfs("late", [image])
        assert (is_bypassed(early), is_bypassed(late)) == (False, has_memory)
        for root in (early, late):
            assert await asyncio.to_thread(facts, root.path) == facts(source)
        assert (len(tries), layer.is_coming) == (1, False)
    assert host.mounts() == []


async def test_what_whiteouts_would_spoil_stays_with_hostd_fs(host, source):
    plain = host.save(source)
    (source / "db").mkdir()
    with_db = host.save(source)
    async with host.running(WAY) as fs:
        root = await fs.mount_rootfs("db", [plain, with_db])
        assert not is_bypassed(root)
        assert await asyncio.to_thread((root.path / "db").is_dir)


async def test_an_image_is_bypassed_once_it_is_here_and_a_lost_blob_is_fetched(
    host, source, tmp_path
):
    image, content = host.save(source), (source / "big").read_bytes()
    other = DirectorySource(copy_of_objects(host, tmp_path / "other"))
    host.cas.delete(host.blob_of(image, b"/big"))
    async with host.running(WAY, sources=[other]) as fs:
        first = await fs.mount_rootfs("first", [image])
        assert not is_bypassed(first)
        assert await read(first.path / "big") == content
        second = await fs.mount_rootfs("second", [image])
        assert is_bypassed(second)
        host.cas.delete(host.blob_of(image, b"/dir/other"))
        assert await read(second.path / "link") == (source / "dir/other").read_bytes()
