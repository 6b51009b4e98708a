"""The store takes a directory that its user can write to, and nothing that lies outside of it."""

import os
import random
import zipfile
from contextlib import closing

import pytest

from hostd.build.python import unpacked_files, wheel_files
from hostd.build.python.unpacked_files import UnpackedFiles
from hostd.errors import InvalidError, StorageFullError
from hostd.fs import CAS, ImageStore
from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.fs.saving import untrusted_files
from hostd.fs.saving.untrusted_files import Limits, copy_files, list_files
from hostd.fs.tree import differences

pytestmark = pytest.mark.anyio
TOP = [b"uv", b"wheel"]


@pytest.fixture
def images(tmp_path):
    with closing(CAS(tmp_path / "cas")) as cas:
        yield ImageStore(cas, tmp_path / "images")


@pytest.fixture
def wheel(tmp_path):
    path = tmp_path / "cache/uv/wheel"
    (path / "p").mkdir(parents=True)
    (path / "p/m.py").write_text("VALUE = 1\n" * 200)
    return path


@pytest.fixture
def outside(tmp_path):
    """A directory of the host, whose file is as long as the wheel's."""
    path = tmp_path / "outside"
    path.mkdir()
    (path / "m.py").write_text("SECRET= 1\n" * 200)
    return path


@pytest.fixture
def cache_fd(wheel):
    fd = os.open(wheel.parents[1], os.O_RDONLY)
    yield fd
    os.close(fd)


async def take(images, wheel, top=TOP):
    unpacked = UnpackedFiles(images, "ada")
    return await unpacked.take(wheel.parents[1], top, skipped=wheel_files.INSTALLERS_OWN)


def add_modules(wheel, count):
    for number in range(count):
        path = wheel / f"p/d{number % 7}/{number}.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(f"N = {number % 150}\n" * (number % 150) * 3)
        path.chmod(0o700 if number % 3 else 0o600)


def unfinished_files(images):
    return [each for each in (images.cas.root / "tmp").rglob("*") if each.is_file()]


@pytest.mark.parametrize("count", [20, 400], ids=["in a thread", "in the pool"])
async def test_a_directory_gives_the_tree_of_its_archive(
    images, wheel, tmp_path, monkeypatch, count
):
    monkeypatch.setattr(unpacked_files, "FILES_PER_TASK", 90)
    add_modules(wheel, count)
    with zipfile.ZipFile(tmp_path / "wheel.whl", "w") as archive:
        for path in wheel.rglob("*"):
            archive.write(path, path.relative_to(wheel))
    (wheel / "p-1.dist-info").mkdir()
    (wheel / "p-1.dist-info/RECORD").touch()

    tree = await take(images, wheel)

    for path, node in wheel_files.files_of(tree):
        content = images.cas.read(node.digest) if node.digest else node.inline
        assert content == (wheel / path).read_bytes()
    assert not differences(tree, wheel_files.read_wheel(tmp_path / "wheel.whl", images.cas))
    assert not unfinished_files(images)


async def test_a_blob_that_the_store_has_is_not_replaced(images, wheel):
    path = images.cas.path(images.cas.put_bytes((wheel / "p/m.py").read_bytes()))
    inode = path.stat().st_ino
    await take(images, wheel)
    assert path.stat().st_ino == inode


async def test_a_later_write_to_the_cache_changes_no_blob(images, wheel):
    node = (await take(images, wheel)).lookup(b"p/m.py")
    with (wheel / "p/m.py").open("r+") as file:
        file.write("OTHER")
    assert images.cas.read(node.digest).startswith(b"VALUE")


async def test_a_big_file_gets_its_chunk_hashes_from_the_same_reading(images, wheel):
    (wheel / "p/big.so").write_bytes(random.randbytes(BIG_BLOB_MIN + 5))
    name = (await take(images, wheel)).lookup(b"p/big.so").digest
    found = images.chunks.find(name)
    images.chunks.forget(name)
    assert found == images.chunks.of(name)


@pytest.mark.parametrize("kind", ["link to a file", "link to a directory", "pipe"])
async def test_anything_but_files_and_directories_is_refused(images, wheel, outside, kind):
    if kind == "pipe":
        os.mkfifo(wheel / "p/odd")
    else:
        (wheel / "p/odd").symlink_to(outside / "m.py" if "file" in kind else outside)
    with pytest.raises(InvalidError, match="'p/odd' is not a regular file"):
        await take(images, wheel)
    assert not list(images.cas)


@pytest.mark.parametrize("top", [[b"link"], [b"..", b"outside"], [b"../outside"], [b"absent"]])
async def test_the_way_to_the_directory_stays_in_the_cache(images, wheel, outside, top):
    (wheel.parents[1] / "link").symlink_to(outside)
    with pytest.raises(InvalidError):
        await take(images, wheel, top)
    assert not list(images.cas)


@pytest.mark.parametrize("change", ["link", "linked directory", "pipe", "longer", "shorter"])
def test_what_has_changed_since_the_listing_is_not_copied(
    wheel, outside, cache_fd, tmp_path, change
):
    files = list_files(TOP, (), unpacked_files.LIMITS, cache_fd)
    module = wheel / "p/m.py"
    module.unlink()
    if change == "link":
        module.symlink_to(outside / "m.py")
    elif change == "linked directory":
        module.parent.rmdir()
        module.parent.symlink_to(outside)
    elif change == "pipe":
        os.mkfifo(module)
    else:
        module.write_bytes(bytes(3_000 if change == "longer" else 1_500))
    with pytest.raises((InvalidError, NotADirectoryError)):
        copy_files(TOP, files, [str(tmp_path / "copy")], cache_fd)
    assert not (tmp_path / "copy").exists()


async def test_a_file_that_changes_during_its_copy_gets_the_name_of_the_copy(
    images, wheel, monkeypatch
):
    write = untrusted_files.write_sparse

    def write_and_change(fd, data):
        (wheel / "p/m.py").write_bytes(random.randbytes(2_000))
        write(fd, data)

    monkeypatch.setattr(untrusted_files, "CHUNK_BYTES", 500)
    monkeypatch.setattr(untrusted_files, "write_sparse", write_and_change)
    node = (await take(images, wheel)).lookup(b"p/m.py")
    assert images.cas.verify(node.digest)


def test_a_task_that_is_repeated_replaces_its_leftovers(wheel, cache_fd, tmp_path):
    (tmp_path / "copy").write_text("torn")
    files = list_files(TOP, (), unpacked_files.LIMITS, cache_fd)
    copy_files(TOP, files, [str(tmp_path / "copy")], cache_fd)
    assert (tmp_path / "copy").read_bytes() == (wheel / "p/m.py").read_bytes()


@pytest.mark.parametrize("limits", [Limits(1, 9_999, 9), Limits(9, 1_999, 9), Limits(9, 9_999, 1)])
def test_a_listing_ends_at_each_limit(cache_fd, limits):
    with pytest.raises(InvalidError, match=r"over|deeper"):
        list_files(TOP, (), limits, cache_fd)


async def test_a_failure_leaves_no_copy_behind(images, wheel, monkeypatch):
    add_modules(wheel, 400)
    groups = unpacked_files._groups

    def groups_with_a_lost_file(files):
        wheel.joinpath(*map(os.fsdecode, (*files[-1].folder, files[-1].name))).unlink()
        return groups(files)

    monkeypatch.setattr(unpacked_files, "_groups", groups_with_a_lost_file)
    with pytest.raises(InvalidError, match="its files cannot be read"):
        await take(images, wheel)
    assert not unfinished_files(images)


async def test_the_disks_reserve_is_kept(images, wheel):
    images.cas.reserve_bytes = 1 << 60
    with pytest.raises(StorageFullError):
        await take(images, wheel)
    assert not list(images.cas)
