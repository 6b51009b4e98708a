"""A root of a large volume costs what has changed, and never shows wrong bytes."""

import asyncio
import errno
import os
import random
import signal
import stat

import pytest

from hostd.errors import BlobCorruptError
from hostd.fs import CAS, DirectorySource, Fetcher, ImageStore, Tree, directory, watch
from hostd.fs import image as image_module
from hostd.fs.checking import findings, large_images
from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.fs.fetching import prefetch
from hostd.fs.ownership import Owner
from hostd.fs.supervisor import Supervisor
from hostd.fs.tree import blob_file, differences, place, small_file, symlink, whiteout
from hostd.fs.versions import patching, private_copies
from hostd.model import ImageConfig
from hostd.model.staging import DataSet
from tests.integration.fs.fs_host import bytes_of, copy_of_objects, read_error, until

pytestmark = pytest.mark.root
FILES = 200


@pytest.fixture(autouse=True)
def _all_volumes_are_large(monkeypatch):
    monkeypatch.setattr(large_images, "VOLUME_ENTRIES_MIN", 0)
    monkeypatch.setattr(private_copies, "AMENDED_ENTRIES_MIN", 0)
    monkeypatch.setattr(patching, "PATCHED_BYTES_MIN", 1 << 20)


def content(name):
    return str(name).encode().ljust(2_000)


class Volume:
    """Versions of a volume whose files are named by numbers."""

    def __init__(self, host):
        self.host = host
        self.blobs = {}
        root = directory(children={b"%d" % each: self.file(each) for each in range(FILES)})
        self.image = host.images.save(Tree(root), ImageConfig(), volume="vo-1")

    def file(self, name, data=None):
        data = data or content(name)
        self.blobs[name] = self.host.cas.put_bytes(data, sync=False)
        return blob_file(self.blobs[name], len(data))

    def commit(self, files, *, new_index=False):
        images, layer = self.host.images, directory(implicit=True)
        for path, node in files.items():
            place(layer, path, node)
        change = patching.change_of(patching.view_of(images, self.image), layer)
        if new_index:
            self.image = patching.save_plain(
                images, self.image, change, ImageConfig(), sync=False, volume="vo-1"
            )
        else:
            self.image = patching.save_patched(images, self.image, change, "vo-1")

    def add(self, *numbers, **options):
        self.commit({b"%d" % each: self.file(each) for each in numbers}, **options)

    def damage(self, name):
        with self.host.cas.path(self.blobs[name]).open("r+b") as file:
            file.write(b"wrong")

    async def mount(self, fs, **options):
        plain = await fs.plain_image(self.image)
        return await fs.mount_rootfs(f"root-{os.urandom(4).hex()}", [plain], **options)


@pytest.fixture
def volume(host):
    return Volume(host)


def assert_shows(path, node):
    """Compare a mounted tree with the nodes, by listings and by look-ups."""
    status = os.lstat(path)
    assert (status.st_mode, status.st_mtime_ns) == (node.mode, node.mtime_ns)
    if node.is_dir:
        assert sorted(os.listdir(path)) == sorted(node.children)
        for name, child in node.children.items():
            assert_shows(path + b"/" + name, child)
    elif stat.S_ISLNK(node.mode):
        assert os.readlink(path) == node.target
    else:
        with open(path, "rb") as file:
            data = file.read()
        assert data == node.inline if node.digest is None else len(data) == node.size


def random_files(dice, volume, count):
    """Names are long, so that blocks of directories split and vanish. Some sort before the dot."""
    files = {}
    for _ in range(count):
        name = dice.choice((b"!", b".", b"z")) * 200 + b"%d" % dice.randrange(30)
        inner = directory(children={b"sub": directory(children={b"f": volume.file(1)})})
        files[dice.choice((b"", b"a/", b"a/b/")) + name] = dice.choice(
            (
                whiteout(),
                volume.file(0),
                small_file(dice.randbytes(dice.randrange(1_000))),
                symlink(b"t" * dice.choice((5, 4_090))),
                inner,
                directory(0o700, mtime_ns=dice.randrange(10**9), opaque=dice.random() < 0.5),
            )
        )
    return files


async def test_an_amended_index_shows_the_files_of_its_version(host, volume, way, monkeypatch):
    dice, images = random.Random(way), host.images
    volume.commit(random_files(dice, volume, 300), new_index=True)
    emptied = images.tree(volume.image).lookup(b"/a/b").children
    changes = [{b"a/b/" + name: whiteout() for name in emptied}]
    changes += [random_files(dice, volume, count) for count in (10, 200)]
    async with host.running(way) as fs:
        for files in changes:
            volume.commit(files)
            root = await volume.mount(fs)
            wanted = patching.whole_tree(images, volume.image, sync=False)
            await asyncio.to_thread(assert_shows, bytes(root.path), wanted.root)
            index = images.open_index(root.images[0])
            assert index.size_bytes > images.manifest(volume.image).index_bytes
            assert differences(index.to_tree(), wanted) == []
            index._check_directories()
            below = [each for each in wanted.root.children.values() if each.is_dir]
            assert index.stat(index.root_nid).nlink == 2 + len(below)
            monkeypatch.setattr(private_copies, "POOLED_PATCH_BYTES", 0)


@pytest.mark.parametrize("node", [directory, lambda **more: small_file(b"x", **more)])
def test_a_copy_has_the_extended_attributes_of_a_patch(host, volume, node):
    volume.commit({b"a": node()}, new_index=True)
    volume.commit({b"a": node(xattrs={b"user.k": b"v"})})
    copy = private_copies.save_plain_copy(host.images, volume.image, b"copy")
    assert host.images.tree(copy).lookup(b"/a").xattrs == {b"user.k": b"v"}
    assert host.images.manifest(copy).xattrs


def test_the_pool_refuses_an_index_in_another_form(host, volume, monkeypatch):
    monkeypatch.setattr(image_module, "POOLED_INDEX_BYTES", 0)
    host.images.check_index(volume.image)
    volume.add(FILES)
    with pytest.raises(BlobCorruptError, match="not in the form"):
        host.images.check_index(private_copies.save_plain_copy(host.images, volume.image, b""))


async def test_a_rewritten_copy_that_a_saved_layer_names_is_made_again(host, volume):
    volume.add(FILES)
    old = private_copies.save_rewritten_copy(host.images, volume.image, b"copyvo-1")
    host.images.delete(old)
    await host.file_system("erofs").remake_plain_image(volume.image, [old])
    assert old in host.images.list()


@pytest.mark.parametrize("owner", [None, Owner(1234, 1234)])
async def test_a_start_checks_only_new_blobs(host, volume, owner, monkeypatch):
    monkeypatch.setattr(private_copies, "POOLED_INDEX_BYTES", 0)
    asked, stamps = set(), host.cas._stamps
    for name in ("is_verified", "is_verified_lately"):
        real = getattr(stamps, name)
        monkeypatch.setattr(stamps, name, lambda key, s, real=real: asked.add(key) or real(key, s))

    async def checked_files():
        asked.clear()
        await fs.unmount_rootfs(await volume.mount(fs, owner=owner))
        return {name for name, blob in volume.blobs.items() if bytes.fromhex(blob[7:]) in asked}

    async with host.running("erofs") as fs:
        assert await checked_files() == set(range(FILES))
        volume.add(1_000, new_index=True)
        assert await checked_files() == {1_000}
        volume.add(*range(2_000, 2_100))
        assert await checked_files() == set(range(2_000, 2_100))
        volume.add(3_000)
        assert await checked_files() == {3_000}
        os.utime(host.cas.path(volume.blobs[7]))
        assert await checked_files() == {7, 3_000}


async def test_damage_is_found_before_the_next_root(host, volume, monkeypatch):
    async def assert_refused(number):
        root = await volume.mount(fs)
        assert await read_error(root.path / str(number)) == errno.EIO
        assert await bytes_of(root.path / "0") == content(0)

    volume.add(*range(2_000, 2_100))
    volume.damage(1)
    async with host.running("erofs") as fs:
        await assert_refused(1)
        volume.damage(2_000)
        volume.add(3_000)
        await assert_refused(2_000)
        volume.damage(3)
        fs.expect_deletions()
        await assert_refused(3)
        monkeypatch.setattr(watch, "SUSPECTS_MAX", 0)
        volume.damage(4)
        await assert_refused(4)


async def test_a_start_after_a_reboot_waits_for_no_pass(host, volume, tmp_path, mode, monkeypatch):
    big = os.urandom(BIG_BLOB_MIN)
    volume.commit({b"big": volume.file("big", big)}, new_index=True)
    other = DirectorySource(copy_of_objects(host, tmp_path / "other"))
    # As after a power cut, the blobs have no stamps. Two were hashed since, and then damaged.
    host.cas = CAS(host.cas.root)
    host.images = ImageStore(host.cas, host.images.root)
    assert host.cas.invalid([volume.blobs[2], volume.blobs["big"]]) == []
    for name in (1, 2, 3, "big"):
        volume.damage(name)
    may_pass, survey = asyncio.Event(), large_images.LargeImages._survey

    async def held_survey(*arguments):
        await may_pass.wait()
        return await survey(*arguments)

    monkeypatch.setattr(large_images.LargeImages, "_survey", held_survey)
    monkeypatch.setattr(findings, "HASH_AFTER_S", 0)
    async with host.running(mode, sources=[other], timeout_s=60) as fs:
        root = await asyncio.wait_for(volume.mount(fs), 60)
        for number in (0, 1, 2):
            assert await bytes_of(root.path / str(number)) == content(number)
        assert await bytes_of(root.path / "big") == big
        may_pass.set()
        (layer,) = fs._ready_layers._layers.values()
        await until(lambda: not layer.needs_check_layer)
        assert await bytes_of((await volume.mount(fs)).path / "3") == content(3)


async def test_the_lookups_of_a_dead_server_fail_only_after_the_pass(host, volume, monkeypatch):
    host.cas = CAS(host.cas.root)
    host.images = ImageStore(host.cas, host.images.root)
    volume.damage(1)
    has_died, had_torn_blob = asyncio.Event(), []
    survey, wait_death, bury = (
        large_images.LargeImages._survey,
        Supervisor._wait_death,
        Supervisor._bury,
    )

    async def held_survey(*arguments):
        await has_died.wait()
        return await survey(*arguments)

    async def noted_death(*arguments):
        await wait_death(*arguments)
        has_died.set()

    async def watched_burial(*arguments, **options):
        had_torn_blob.append(host.cas.has(volume.blobs[1]))
        await bury(*arguments, **options)

    monkeypatch.setattr(large_images.LargeImages, "_survey", held_survey)
    monkeypatch.setattr(Supervisor, "_wait_death", noted_death)
    monkeypatch.setattr(Supervisor, "_bury", watched_burial)
    async with host.running("erofs", timeout_s=60) as fs:
        root = await asyncio.wait_for(volume.mount(fs), 60)
        os.kill(fs._supervisor._server.pid, signal.SIGKILL)
        await until(lambda: had_torn_blob)
        assert had_torn_blob == [False]
        assert await bytes_of(root.path / "2") == content(2)


async def test_staging_samples_an_index_and_looks_at_all_of_a_patch(host, volume, monkeypatch):
    monkeypatch.setattr(prefetch, "SAMPLED_BLOBS_MIN", 0)
    monkeypatch.setattr(prefetch, "SAMPLE_BLOBS", 10)
    volume.add(FILES)
    host.cas.delete(volume.blobs[FILES])
    asked, has = [], host.cas.has
    monkeypatch.setattr(host.cas, "has", lambda blob: asked.append(blob) or has(blob))
    prefetcher = prefetch.Prefetcher(host.images, Fetcher(host.cas, [], 60))
    data = DataSet(volume.image, "")
    assert list(await prefetcher.lacking(data, may_sample=True)) == [volume.blobs[FILES]]
    assert len(asked) < 20
    for number in range(FILES // 2):
        host.cas.delete(volume.blobs[number])
    assert len(await prefetcher.lacking(data, may_sample=True)) == FILES // 2 + 1
