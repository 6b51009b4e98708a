"""A store with directories on several file systems."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
from pathlib import Path

import pytest

from hostd.caches.model_index import ModelIndex
from hostd.caches.scopes import Scopes
from hostd.config import Config, FSConfig
from hostd.control.hosts.store_directories import check_store_directories
from hostd.errors import StorageFullError
from hostd.fs import CAS, DirectorySource, Fetcher, ImageStore
from hostd.fs.batch import Batch
from hostd.fs.behind import WriteBehind
from hostd.fs.chunks import BIG_BLOB_MIN, ChunkStore
from hostd.fs.disks.moving import Mover, bring_home
from hostd.fs.disks.roster import STORE, attach
from tests.integration.fs.fs_host import Host, bytes_of, until
from tests.support.blob_sources import RangeSource, name_of
from tests.support.disks import MIB, ext4_disk

pytestmark = pytest.mark.root


class Machine:
    """A data disk of 32 MiB and two more of 48 MiB."""

    def __init__(self, top: Path, stack: contextlib.ExitStack) -> None:
        self.data, self.a, self.b = (
            stack.enter_context(ext4_disk(top / name, mib))
            for name, mib in (("own", 32), ("a", 48), ("b: 2", 48))
        )
        self._run, self._stack = top / "machine-run", stack
        self._run.mkdir()

    def start(self, *directories: Path) -> CAS:
        self._directories = ",".join(map(str, directories))
        attach(self.data / "cas", directories)
        cas = self._stack.enter_context(contextlib.closing(CAS(self.data / "cas")))
        cas.reserve_bytes = MIB
        return cas

    def host(self, cas: CAS) -> Host:
        return Host(self.data, self._run, cas, ImageStore(cas, self.data / "images"))

    def doctor(self) -> str:
        config = Config(data_dir=self.data, fs=FSConfig(directories=self._directories))
        return "\n".join(f"{each.status}: {each.found}" for each in check_store_directories(config))


@pytest.fixture
def machine(tmp_path: Path):
    with contextlib.ExitStack() as stack:
        yield Machine(tmp_path, stack)


def mover_of(cas: CAS) -> Mover:
    return Mover(cas, lambda: asyncio.sleep(0))


async def store(cas: CAS, how: str, data: bytes) -> None:
    if how == "bytes":
        cas.put_bytes(data, sync=False)
    elif how == "writer":
        with cas.writer(sync=False) as writer:
            writer.write(data)
            writer.commit()
    elif how == "batch":
        with Batch(cas, move=False, sync=False) as batch:
            batch.add_bytes(data)
            batch.commit()
    elif how == "behind":
        with WriteBehind(cas) as behind:
            behind.put(data)
    else:
        await Fetcher(cas, [RangeSource(data)], 60.0).fetch(name_of(data))


@pytest.mark.parametrize("how", ["bytes", "writer", "batch", "behind", "fetch"])
async def test_room_adds_up_and_containers_keep_theirs(machine: Machine, how: str) -> None:
    cas, stored, block = machine.start(machine.a, machine.b), set(), os.urandom(MIB - 9)
    promised = cas.space().free_bytes - cas.reserve_bytes
    with contextlib.suppress(StorageFullError):
        while True:
            await store(cas, how, data := os.urandom(8) + block)
            stored.add(name_of(data))
    assert 85 * MIB < promised - 3 * MIB <= len(stored) * MIB <= promised
    disk = shutil.disk_usage(machine.data)
    assert disk.free > disk.total // 4
    assert {name for number in range(256) for name, _ in cas.files(number)} == stored
    assert all(map(cas.verify, stored))
    for name in stored:
        cas.delete(name)
    assert list(cas) == []


def test_growing_blob_goes_on_where_there_is_room(machine: Machine) -> None:
    cas, data = machine.start(machine.a, machine.b), os.urandom(MIB)
    with cas.writer() as one, cas.writer() as other:
        for _ in range(30):
            one.write(data)
            other.write(data[1:])
        assert cas.verify(one.commit())
        assert cas.verify(other.commit())


@pytest.mark.parametrize("way", ["erofs", "tmpfs", "fuse", "fuse+whiteouts"])
async def test_every_way_serves_local_and_fetched_blobs(
    machine: Machine, host: Host, source: Path, way: str
) -> None:
    here = machine.host(machine.start(machine.a, machine.b))
    local = here.save(source)
    (source / "model").write_bytes(os.urandom(BIG_BLOB_MIN))
    (source / "new").write_bytes(os.urandom(9_000))
    absent = host.save(source)
    async with here.running(way, sources=[DirectorySource(host.cas.objects)], timeout_s=60) as fs:
        for image, names in ((local, ("big", "dir/other")), (absent, ("model", "new"))):
            root = await fs.mount_rootfs(names[0], [image])
            for name in names:
                found = await bytes_of(root.path / name)
                assert name_of(found) == name_of(await bytes_of(source / name))
        await until(lambda: here.cas.has(host.blob_of(absent, b"/model")))
    assert list(here.cas.objects.glob("*/*")) == []


async def test_full_data_disk_is_relieved_by_a_directory_that_is_added(machine: Machine) -> None:
    cas = machine.start()
    names = [cas.put_bytes(os.urandom(4 * MIB)) for _ in range(5)]
    cas = machine.start(machine.a)
    assert cas.room(cas.disks.home) < 0
    with cas.path(min(names)).open("rb"):
        assert await mover_of(cas).move_some()
    assert cas.room(cas.disks.home) >= 0
    assert cas.disks.holder(min(names)) is cas.disks.home
    assert all(map(cas.is_verified, names))
    assert not await mover_of(cas).move_some()


@pytest.mark.parametrize("is_first_damaged", [False, True])
async def test_one_whole_file_of_two_stays(machine: Machine, is_first_damaged: bool) -> None:
    cas = machine.start(machine.a)
    bring_home(cas, name := cas.put_bytes(b"content"))
    assert list(cas) == [name]
    if is_first_damaged:
        cas.path(name).write_bytes(b"rotten")
    await mover_of(cas).remove_duplicates()
    assert sum(os.access(each.file(name), os.F_OK) for each in cas.disks.all) == 1
    assert cas.read(name) == b"content"


def test_unmounted_disk_is_named_and_not_written_below(machine: Machine, tmp_path: Path) -> None:
    with ext4_disk(tmp_path / "c", 64) as place:
        cas = machine.start(place)
        name = cas.put_bytes(b"content")
        before_ns = cas.changed_at_ns(int(name[7:9], 16))
    assert f"fail: {place} was unmounted" in machine.doctor()
    assert list(cas) == []
    assert cas.changed_at_ns(int(name[7:9], 16)) > before_ns
    assert cas.verify(cas.put_bytes(b"goes to the data disk"))
    cas.close()
    for _ in range(2):
        assert not machine.start(place).has(name)
        assert machine.doctor() == f"fail: {place} is on {place}, which is not mounted"
    assert list(place.iterdir()) == []
    with ext4_disk(place, 64), contextlib.closing(machine.start(place)) as cas:
        assert cas.read(name) == b"content"
        assert machine.doctor().startswith("ok: ")


def test_emptied_directory_is_named_and_used_again(machine: Machine) -> None:
    name = machine.start(machine.a).put_bytes(b"content")
    shutil.rmtree(machine.a / STORE)
    cas = machine.start(machine.a)
    assert machine.doctor() == f"warn: {machine.a} was found empty"
    assert cas.invalid([name]) == [name]
    assert cas.path(cas.put_bytes(b"content")).is_relative_to(machine.a)


def test_directories_that_add_nothing_are_named(machine: Machine, tmp_path: Path) -> None:
    alone = machine.start(machine.a).space().total_bytes
    attach(tmp_path / "other", [machine.b])
    (link := tmp_path / "link").symlink_to(machine.a)
    (inner := machine.a / "inner").mkdir()
    cas = machine.start(machine.a, machine.b, link, inner, tmp_path / "typo")
    assert machine.doctor().splitlines()[1:] == [
        f"fail: {machine.b} belongs to the store of another host",
        f"fail: {link} is the same directory as {machine.a}",
        f"warn: {inner} is on the same file system as {machine.a}",
        f"fail: {tmp_path}/typo does not exist",
    ]
    assert cas.space().total_bytes == alone
    machine.start()
    assert f"warn: {machine.a} was taken out of fs.directories" in machine.doctor()


def test_new_directory_waits_for_its_line_in_fstab(tmp_path: Path) -> None:
    (place := tmp_path / "disk").mkdir()
    (fstab := tmp_path / "fstab").write_text(f"/dev/absent {place} ext4 nofail 0 2\n")
    assert "not mounted" in attach(tmp_path / "cas", [place], fstab).entries[str(place)].problem


async def test_partial_file_on_a_returning_disk_gives_no_zeros(machine: Machine) -> None:
    cas, content = machine.start(machine.a), os.urandom(BIG_BLOB_MIN)
    fetcher, name = Fetcher(cas, [RangeSource(content)], 60.0), name_of(content)
    await fetcher.chunk_list(name, len(content))
    await fetcher.fetch_chunk(name, 0)
    (cas.disks.home.partial / name[7:]).write_bytes(bytes(100))
    await fetcher.fetch_chunk(name, 0)
    assert ChunkStore(cas).partial_path(name).read_bytes()[:100] == content[:100]


def test_model_on_an_added_disk_can_be_linked_for_containers(machine: Machine) -> None:
    cas, scope = machine.start(machine.a), machine.data / "scopes/one"
    for folder in (scope / "models", machine.data / "models"):
        folder.mkdir(parents=True)
    index = ModelIndex(machine.data / "models", cas, Scopes(scope.parent), lambda _: True)
    index.show("a" * 64, name := cas.put_bytes(b"weights"), scope, "container")
    assert (scope / "models" / ("a" * 64)).samefile(cas.path(name))
