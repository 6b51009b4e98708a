"""An extended image is mounted as the tree that its steps have made, in every way of serving."""

from __future__ import annotations

import asyncio
import os
import signal
import stat

import pytest

from hostd.errors import BlobMissingError
from hostd.fs import Tree, layers
from hostd.fs.ownership import Owner
from hostd.fs.tree import blob_file, small_file, symlink, whiteout
from hostd.fs.versions.extending import Extender
from hostd.model import ImageConfig
from tests.integration.fs.fs_host import until
from tests.support.extended_images import NOW_NS, changed, package

pytestmark = pytest.mark.root
CONFIG = ImageConfig()


@pytest.fixture
def base(host):
    linked = small_file(b"linked")
    files = package("large", 2_100, host.cas) | {b"/bin/one": linked, b"/bin/two": linked}
    return host.images.save(changed(Tree(), files), CONFIG)


def step(host, parent, nodes):
    tree = changed(host.images.tree(parent), nodes)
    image = Extender(host.images).save(tree, CONFIG, parent).image
    assert host.images.manifest(image).has_derived_index
    return image


def file_of(host, text):
    data = text.encode().ljust(3_000)
    return blob_file(host.cas.put_bytes(data), len(data), mtime_ns=NOW_NS)


def derived(host):
    return set(os.listdir(host.images.derived.directory))


def seen_in(top):
    found = {}
    for folder, folders, files in os.walk(os.fsencode(top)):
        for path in (os.path.join(folder, name) for name in folders + files):
            status, content = os.lstat(path), b""
            if stat.S_ISLNK(status.st_mode):
                content = os.readlink(path)
            elif stat.S_ISREG(status.st_mode):
                with open(path, "rb") as file:
                    content = file.read()
            facts = status.st_mode, status.st_uid, status.st_mtime_ns, content
            found[path.removeprefix(os.fsencode(top))] = facts
    return found


@pytest.mark.parametrize("way", ["erofs", "tmpfs", "fuse", "fuse+whiteouts"])
async def test_a_root_shows_the_files_of_all_steps(host, base, way):
    noted = small_file(b"noted", xattrs={b"user.note": b"yes"})
    image = step(host, base, package("six", 60, host.cas) | {b"/gone": file_of(host, "gone")})
    owned = host.images.tree(image).lookup(b"/site/large/d0/f10.py").replace(uid=7)
    image = step(host, image, {b"/gone": whiteout(), b"/site/large/d0/f10.py": owned})
    image = step(host, image, {b"/bin/link": symlink(b"one"), b"/bin/noted": noted})
    expected = {}
    for path, node in list(host.images.tree(image).walk())[1:]:
        content = host.cas.read(node.digest) if node.digest else node.inline or node.target
        expected[path] = node.mode, node.uid, node.mtime_ns, content
    async with host.running(way) as fs:
        root = await fs.mount_rootfs("root", [image])
        assert await asyncio.to_thread(seen_in, root.path) == expected
        assert await asyncio.to_thread(os.getxattr, root.path / "bin/noted", "user.note") == b"yes"
        assert (await asyncio.to_thread((root.path / "bin/one").stat)).st_nlink == 2
        theirs = await fs.mount_rootfs("theirs", [image], owner=Owner(1234, 1234))
        assert (await asyncio.to_thread((theirs.path / "bin/noted").stat)).st_uid == 1234


@pytest.mark.parametrize("way", ["erofs", "fuse", "fuse+whiteouts"])
async def test_an_index_is_released_only_when_no_root_uses_it(host, base, way):
    image = step(host, base, {b"/new": file_of(host, "new")})
    async with host.running(way) as fs:
        root = await fs.mount_rootfs("root", [image])
        await fs.release_index(image)
        assert derived(host) == {image}
        await fs.unmount_rootfs(root)
        await fs.release_index(image)
        await until(lambda: not derived(host))
        root = await fs.mount_rootfs("again", [image])
        assert (await asyncio.to_thread((root.path / "new").read_bytes)).strip() == b"new"


@pytest.mark.usefixtures("resending_kernel")
async def test_a_root_outlives_its_server_although_many_images_have_followed(
    host, base, monkeypatch
):
    monkeypatch.setattr(layers, "DERIVED_BYTES_MAX", 0)
    images = [step(host, base, {b"/new": file_of(host, str(number))}) for number in range(8)]
    async with host.running("fuse") as fs:
        root = await fs.mount_rootfs("root", [images[0]])
        for image in images[1:]:
            await fs.unmount_rootfs(await fs.mount_rootfs("other", [image]))
        assert derived(host) == {images[0], images[-1]}
        host.images.index_path(images[-1]).unlink()
        os.kill(pid := await host.server_pid(fs), signal.SIGKILL)
        await host.server_pid(fs, other_than=pid)
        assert (await asyncio.to_thread((root.path / "new").read_bytes)).strip() == b"0"
    async with host.running("fuse"):
        assert derived(host) == set()


async def test_only_the_new_blobs_are_checked_until_a_blob_is_lost(host, base, monkeypatch):
    first, second, third = (step(host, base, {b"/new": file_of(host, each)}) for each in "123")
    monkeypatch.setattr(layers, "WHOLE_BLOBS_MAX", 0)
    async with host.running("erofs") as fs:
        await fs.mount_rootfs("first", [first])
        looked_at, invalid = [], host.cas.invalid

        def note(names, **options):
            looked_at.extend(names := list(names))
            return invalid(names, **options)

        monkeypatch.setattr(host.cas, "invalid", note)
        await fs.mount_rootfs("second", [second])
        assert 0 < len(looked_at) <= 4
        host.cas.delete(host.blob_of(base, b"/site/large/d0/f10.py"))
        fs.expect_deletions()
        with pytest.raises(BlobMissingError):
            await fs.mount_rootfs("third", [third])
