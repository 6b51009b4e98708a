"""The last save of a real overlay links its files into the store, and nothing changes them then."""

from __future__ import annotations

import contextlib
import errno
import mmap
import os
import shutil
import signal
import stat
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from blake3 import blake3

from hostd.errors import StorageFullError
from hostd.fs import CAS, Node, Tree, batch, directory, mounting
from hostd.fs.chunks import BIG_BLOB_MIN, ChunkStore
from hostd.fs.garbage import GRACE_MIN_S
from hostd.fs.ingest import ingest_directory
from hostd.fs.saving import link_ahead, linking
from hostd.fs.saving.linking import separate, unlink_blobs
from hostd.fs.saving.linking_program import link_files
from hostd.fs.saving.overlay import LowerLayers
from hostd.fs.saving.reader import ChangeReader
from hostd.fs.saving.shedding import shed
from hostd.fs.saving.walk import Scope
from hostd.fs.tree import facts_of
from hostd.ids import digest
from hostd.linux import libc
from hostd.pool.processes import Pool
from hostd.runtime.disk_use import layer_bytes
from tests.support.layers import read_in_pool

pytestmark = pytest.mark.root

OLD_NS = 10**18


@dataclass
class Layer:
    """An overlay whose lower directory has ``work/old/file``."""

    top: Path
    kind: str
    cas: CAS
    lower: Tree

    @property
    def root(self) -> Path:
        return self.top / "root"

    @property
    def upper(self) -> Path:
        return self.top / "layer/upper"

    def write(self, name: str, size: int = 5_000) -> bytes:
        """Write a file with attributes that no blob has."""
        (path := self.root / "work" / name).write_bytes(data := os.urandom(size))
        os.chown(path, 1_000, 100)
        os.setxattr(path, "user.note", b"mine")
        path.chmod(0o4750)
        os.utime(path, ns=(OLD_NS, OLD_NS))
        return data

    def read(self, *, is_last: bool = True) -> dict[str, Node]:
        """Return the files that a new reader finds, as a new daemon would."""
        reader = ChangeReader(
            self.upper,
            self.cas,
            lower=lambda: LowerLayers(lambda: [self.lower]),
            scope=Scope(["/work"], is_plain=True) if self.kind == "job" else Scope(),
            mounted_at=self.root,
        )
        if is_last:
            reader.finish()
        found = reader.read(directory(implicit=True))
        files = ((path.decode(), node) for path, node in Tree(found).walk() if not node.is_dir)
        return {path.removeprefix("/work/"): node for path, node in files}

    def is_linked(self, name: str, node: Node) -> bool:
        return self.cas.path(node.digest).samefile(self.upper / "work" / name)


@contextlib.contextmanager
def mounted(top: Path, kind: str) -> Iterator[Layer]:
    for name in ("lower/work/old", "layer/upper", "layer/work", "root"):
        (top / name).mkdir(parents=True)
    (top / "lower/work/old/file").write_bytes(b"o" * 5_000)
    layer = Layer(
        top, kind, CAS(top / "cas"), ingest_directory(top / "lower", CAS(top / "lower-cas"))
    )
    layers = mounting.OverlayLayers(
        lower=[top / "lower"], upper=layer.upper, work=top / "layer/work"
    )
    mounting.mount_overlay(layer.root, layers, metacopy=kind == "job")
    try:
        yield layer
    finally:
        mounting.unmount(layer.root)


@pytest.fixture(params=["job", "volume"])
def layer(request, tmp_path):
    with mounted(tmp_path, request.param) as made:
        yield made


def attributes(path: Path) -> tuple[int, int, int, list[str]]:
    status = path.stat()
    return stat.S_IMODE(status.st_mode), status.st_uid, status.st_gid, os.listxattr(path)


def facts(files: dict[str, Node]) -> dict[str, object]:
    return {name: facts_of(node) for name, node in files.items()}


@pytest.mark.parametrize("sizes", [[5_000], [2 << 20, BIG_BLOB_MIN + 1], [5_000] * 20])
def test_a_blob_is_the_file_itself_with_the_attributes_of_the_store(layer, sizes):
    written = {str(n): layer.write(str(n), size) for n, size in enumerate(sizes)}
    begun_ns = time.time_ns()
    files = layer.read()
    assert {name: layer.cas.read(node.digest) for name, node in files.items()} == written
    for name, node in files.items():
        assert layer.is_linked(name, node)
        assert (node.mode, node.uid, node.gid, node.mtime_ns) == (0o104750, 1_000, 100, OLD_NS)
        assert attributes(layer.cas.path(node.digest)) == (0o444, 0, 0, [])
        assert layer.cas.path(node.digest).stat().st_mtime_ns > begun_ns - 10**9


def test_the_chunks_of_a_big_file_are_those_that_the_store_would_find(layer):
    layer.write("big", BIG_BLOB_MIN + 1)
    name, chunks = layer.read()["big"].digest, ChunkStore(layer.cas)
    kept = chunks.find(name)
    chunks.forget(name)
    assert kept == chunks.of(name)


def test_a_save_of_a_running_container_copies_and_leaves_its_files_alone(layer):
    data = layer.write("file")
    node = layer.read(is_last=False)["file"]
    assert attributes(layer.root / "work/file") == (0o4750, 1_000, 100, ["user.note"])
    (layer.root / "work/file").write_bytes(b"later")
    assert layer.cas.read(node.digest) == data


def test_a_descriptor_that_has_left_the_container_changes_no_blob(layer):
    data = layer.write("file")
    inside = os.open(layer.root / "work", os.O_PATH)
    try:
        node = layer.read()["file"]
        with pytest.raises(OSError, match="Read-only"):
            os.open("file", os.O_WRONLY, dir_fd=inside)
        with pytest.raises(OSError, match="Read-only"):
            os.chmod("file", 0o777, dir_fd=inside)
        libc.drop_cached_names(os.fsencode(layer.root))  # As on a full disk.
        assert os.statvfs(layer.root).f_flag & os.ST_RDONLY
    finally:
        os.close(inside)
    assert layer.cas.read(node.digest) == data


def test_a_file_that_is_still_open_for_writing_is_copied(layer):
    data = layer.write("file")
    with (layer.root / "work/file").open("r+b", buffering=0) as file:
        node = layer.read()["file"]
        file.write(b"later")
    assert layer.cas.read(node.digest) == data


def test_a_file_that_is_still_mapped_for_writing_is_copied(layer):
    data = layer.write("file")
    with (layer.root / "work/file").open("r+b") as file:
        mapping = mmap.mmap(file.fileno(), 0)
        # Python's mapping keeps a descriptor. One of the C library does not.
        own = next(
            int(each.name)
            for each in Path("/proc/self/fd").iterdir()
            if int(each.name) != file.fileno() and os.path.realpath(each) == str(file.name)
        )
    with mapping, open(os.devnull) as nothing:
        os.dup2(nothing.fileno(), own)
        node = layer.read()["file"]
        mapping[:5] = b"later"
    assert layer.cas.read(node.digest) == data


def test_a_store_on_another_mount_gets_copies(layer):
    data = layer.write("file")
    root = str(layer.cas.root)
    mounting.mount(root, layer.cas.root, "none", flags=mounting.MS_BIND, options="")
    try:
        node = layer.read()["file"]
        assert (layer.is_linked("file", node), layer.cas.read(node.digest)) == (False, data)
    finally:
        mounting.unmount(layer.cas.root)
    assert attributes(layer.root / "work/file") == (0o4750, 1_000, 100, ["user.note"])


def test_only_an_overlay_is_ever_made_read_only(tmp_path):
    mounting.mount("tmpfs", tmp_path, "tmpfs", flags=0, options="")
    try:
        with pytest.raises(OSError, match="no overlay") as refusal:
            mounting.seal_overlay(tmp_path)
        assert refusal.value.errno == errno.EINVAL
        (tmp_path / "file").touch()
    finally:
        mounting.unmount(tmp_path)


def test_hard_links_stay_one_file_and_equal_files_keep_their_own_attributes(layer):
    data = layer.write("first")
    os.link(layer.root / "work/first", layer.root / "work/second")
    (layer.root / "work/equal").write_bytes(data)
    (layer.root / "work/equal").chmod(0o600)
    for _ in range(2):
        files = layer.read()
        assert files["first"] is files["second"]
        assert (files["first"].mode, files["equal"].mode) == (0o104750, 0o100600)
    assert list(layer.cas) == [files["equal"].digest]


def test_files_whose_data_lies_below_the_writable_layer_are_saved_whole(tmp_path):
    with mounted(tmp_path, "job") as layer:
        (layer.root / "work/old").rename(layer.root / "work/renamed")
        (layer.root / "work/renamed/file").chmod(0o700)
        data = layer.write("renamed/new")
        files = layer.read()
        assert files["old"].is_whiteout
        assert files["renamed/file"].mode == 0o100700
        assert files["renamed/file"].digest == layer.lower.lookup(b"/work/old/file").digest
        assert layer.cas.read(files["renamed/new"].digest) == data
        assert layer.is_linked("renamed/new", files["renamed/new"])


def test_space_that_a_file_has_reserved_beyond_its_end_is_freed(layer):
    layer.write("file")
    with (layer.root / "work/file").open("r+b") as file:
        libc.allocate_ahead(file.fileno(), 50 << 20)
    assert layer.cas.path(layer.read()["file"].digest).stat().st_blocks * 512 < 1 << 20


@pytest.fixture
def many(layer, monkeypatch):
    """The content of so many files that the first 30 are linked by another process."""
    monkeypatch.setattr(linking, "NOTED_AT_ONCE", 10)
    return {str(n): layer.write(str(n)) for n in range(35)}


@pytest.fixture
def linked_here(monkeypatch):
    """The blobs that the saving process links itself."""
    names, link = [], batch.Batch._link
    monkeypatch.setattr(batch.Batch, "_link", lambda *a: names.append(a[1]) or link(*a))
    return names


def assert_saved(layer, files, written):
    next_daemons = CAS(layer.cas.root)
    assert all(next_daemons.is_verified(node.digest) for node in files.values())
    assert {name: layer.cas.read(node.digest) for name, node in files.items()} == written
    for name, node in files.items():
        assert layer.is_linked(name, node)
        assert (node.mode, node.uid, node.gid, node.mtime_ns) == (0o104750, 1_000, 100, OLD_NS)
        assert attributes(layer.cas.path(node.digest)) == (0o444, 0, 0, [])


def test_another_process_links_the_first_files_of_many(layer, many, linked_here):
    files = layer.read()
    assert_saved(layer, files, many)
    assert (len(linked_here), layer.cas.statistics().blobs_written) == (5, 35)
    assert facts(layer.read()) == facts(files)


def test_that_process_leaves_files_with_several_names_alone(layer, many, linked_here):
    for name in list(many):
        os.link(layer.root / "work" / name, layer.root / "work" / f"{name}-too")
        many[f"{name}-too"] = many[name]
    assert_saved(layer, layer.read(), many)
    assert len(linked_here) == 35


def test_damaged_blobs_in_the_way_of_that_process_are_replaced(layer, many):
    for content in many.values():
        layer.cas.path(digest(blake3(content).hexdigest())).write_bytes(b"damaged")
    assert_saved(layer, layer.read(), many)


@pytest.mark.parametrize("program", ["/bin/false", "/no/such/python"])
def test_the_daemon_links_all_files_if_that_process_fails(layer, many, monkeypatch, program):
    monkeypatch.setattr(sys, "executable", program)
    monkeypatch.setattr(link_ahead, "POOL", Pool(1, idle_s=0.1))
    assert_saved(layer, layer.read(), many)


def test_that_process_links_nothing_whose_bytes_are_not_on_disk(layer, many, monkeypatch):
    def fail():
        raise OSError(errno.EIO, "the disk has failed")

    monkeypatch.setattr(layer.cas, "sync", fail)
    with pytest.raises(OSError, match="has failed"):
        layer.read()
    assert list(layer.cas) == []


def test_that_process_links_nothing_into_the_reserve_of_the_disk(layer, many):
    layer.cas.reserve_bytes = 4 * shutil.disk_usage(layer.top).total
    with pytest.raises(StorageFullError, match="keeps the last"):
        layer.read()
    assert list(layer.cas) == []


def test_files_are_saved_although_their_task_ran_twice(layer, many, monkeypatch):
    submit = link_ahead.POOL.submit

    def submit_twice(call, lane):
        submit(call, lane).result()
        return submit(call, lane)

    monkeypatch.setattr(link_ahead.POOL, "submit", submit_twice)
    assert_saved(layer, layer.read(), many)


def test_a_file_that_was_cut_after_its_hash_gets_no_name_from_that_process(tmp_path):
    (file := tmp_path / "file").touch()
    link = (bytes(file), str(tmp_path / "blob"), file.stat().st_ino, 5_000, False)
    assert link_files([link], OLD_NS) == [None]
    assert list(tmp_path.iterdir()) == [file]


def test_blobs_that_were_collected_during_a_long_save_are_linked_again(layer, many, monkeypatch):
    assert 2 * batch.TRUSTED_S <= GRACE_MIN_S
    finish = link_ahead.LinkAhead.finish

    def finish_and_collect(ahead):
        stamps = finish(ahead)
        for name in list(stamps)[:7]:
            layer.cas.delete(name)
        return stamps

    monkeypatch.setattr(link_ahead.LinkAhead, "finish", finish_and_collect)
    monkeypatch.setattr(batch, "TRUSTED_S", 0)
    files = layer.read()
    assert sum(layer.cas.was_wanted(node.digest) for node in files.values()) == 30
    assert_saved(layer, files, many)


def test_a_note_whose_last_part_is_torn_keeps_the_earlier_ones(layer, many, monkeypatch):
    def fail(_):
        raise OSError(errno.EIO, "the save ends here")

    with monkeypatch.context() as patch:
        patch.setattr(batch.Batch, "_prepare_links", fail)
        with pytest.raises(OSError, match="ends here"):
            layer.read()
    note = layer.upper.with_name(linking.NOTE)
    os.truncate(note, note.stat().st_size - 20)
    assert len(linking.linked_inodes(layer.upper)) == 30
    assert_saved(layer, layer.read(), many)
    assert len(linking.linked_inodes(layer.upper)) == 35


KILLED_SAVE = """
import os, signal, sys
from pathlib import Path
from tests.integration.fs.test_linking import CAS, Layer, Tree
top, kind, call, count = Path(sys.argv[1]), sys.argv[2], sys.argv[3], iter(range(int(sys.argv[4])))
layer = Layer(top, kind, CAS(top / "cas"), Tree())
def die(event, _):
    if event == call and next(count, None) is None:
        os.kill(os.getpid(), signal.SIGKILL)
sys.addaudithook(die)
layer.read()
"""


@pytest.mark.parametrize(
    ("call", "count"), [("os.rename", 0), ("os.chown", 5), ("os.utime", 5), ("os.link", 5)]
)
def test_a_save_that_was_killed_is_repeated_with_the_same_result(layer, tmp_path, call, count):
    written = {str(n): layer.write(str(n)) for n in range(12)}
    copying = Layer(tmp_path, layer.kind, CAS(tmp_path / "other"), layer.lower)
    expected = facts(copying.read(is_last=False))
    words = (KILLED_SAVE, tmp_path, layer.kind, call, str(count))
    checkout = Path(__file__).parents[3]
    killed = subprocess.run([sys.executable, "-c", *words], cwd=checkout, check=False)
    assert killed.returncode == -signal.SIGKILL
    if layer.kind == "volume":  # The next daemon may commit a draft before it sees the end.
        assert facts(copying.read(is_last=False)) == expected

    files = layer.read()
    assert facts(files) == expected
    assert all(layer.cas.is_verified(node.digest) for node in files.values())
    assert {name: layer.cas.read(node.digest) for name, node in files.items()} == written
    assert {layer.cas.path(node.digest).stat().st_nlink for node in files.values()} == {2}


def test_nothing_is_linked_while_the_disk_is_filled_into_its_reserve(layer):
    layer.write("file", 200 << 10)
    disk = shutil.disk_usage(layer.top)
    layer.cas.reserve_bytes = 2 * disk.total
    with pytest.raises(StorageFullError, match="keeps the last"):
        layer.read()
    assert list(layer.cas) == []
    assert attributes(layer.upper / "work/file") == (0o4750, 1_000, 100, ["user.note"])


def test_blobs_need_no_new_hash_when_their_layer_has_been_deleted(layer):
    for number in range(100):
        layer.write(str(number))
    os.link(layer.root / "work/0", layer.root / "elsewhere")
    names = [node.digest for node in layer.read().values()]
    unlink_blobs(layer.upper, layer.cas)
    shutil.rmtree(layer.upper.parent)
    next_daemons = CAS(layer.cas.root)
    assert (next_daemons.invalid(names), next_daemons.statistics().blobs_hashed) == ([], 0)


def test_a_blob_that_was_damaged_gets_no_new_stamp_when_its_layer_is_deleted(layer):
    layer.write("file")
    name = layer.read()["file"].digest
    layer.cas.path(name).write_bytes(b"damage")
    unlink_blobs(layer.upper, layer.cas)
    assert layer.cas.invalid([name]) == [name]


def test_a_layer_that_is_kept_for_an_admin_has_its_own_files_again(layer):
    data = layer.write("first")
    os.link(layer.root / "work/first", layer.root / "work/second")
    node = layer.read()["first"]
    separate(layer.upper, layer.cas)
    first, second = layer.upper / "work/first", layer.upper / "work/second"
    assert (first.read_bytes(), first.stat().st_mtime_ns) == (data, OLD_NS)
    assert attributes(first)[:3] == (0o4750, 1_000, 100)
    assert first.samefile(second)
    first.write_bytes(b"changed")
    assert layer.cas.read(node.digest) == data


def test_linked_files_are_neither_counted_for_their_layer_nor_shed(layer):
    layer.write("file", 1 << 20)
    assert layer_bytes(layer.upper) > 1 << 20
    layer.read()
    assert layer_bytes(layer.upper) < 1 << 20
    assert shed([(layer.upper, ["/work"])], 1 << 30) == []


@pytest.fixture
def pooled(layer, monkeypatch):
    """Write files that the pool reads, and return their contents."""
    read_in_pool(monkeypatch)
    written = {str(number): layer.write(str(number)) for number in range(20)}
    for name in written:
        os.removexattr(layer.root / "work" / name, "user.note")
    return written


def test_files_that_the_pool_has_hashed_are_linked(layer, pooled, monkeypatch):
    monkeypatch.delattr(linking.Linker, "_hashed")
    files = layer.read()
    assert {name: layer.cas.read(node.digest) for name, node in files.items()} == pooled
    assert all(layer.is_linked(name, node) for name, node in files.items())
    with pytest.raises(OSError, match="Read-only"):
        layer.write("0")


def test_a_repeated_save_in_the_pool_has_the_original_attributes(layer, pooled):
    files = layer.read()
    for node in files.values():
        layer.cas.path(node.digest).unlink()
    assert facts(layer.read()) == facts(files)
