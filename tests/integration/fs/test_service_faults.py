"""Faults of hostd-fs, the daemon and blobs: a named error, never wrong bytes or a hang."""

from __future__ import annotations

import asyncio
import errno
import os
import signal
import time
from pathlib import Path

import pytest

from hostd.errors import BlobCorruptError, BlobMissingError, ContainerStartError
from hostd.fs import DirectorySource, Sink, draining
from hostd.ids import Digest
from tests.integration.fs.fs_host import (
    WAIT_S,
    GatedSource,
    Host,
    bytes_of,
    copy_of_objects,
    read_error,
    reader,
    until,
)

pytestmark = pytest.mark.root


def flip_bit(path: Path) -> None:
    with path.open("r+b") as file:
        byte = file.read(1)[0]
        file.seek(0)
        file.write(bytes([byte ^ 1]))


async def stop(pid: int) -> None:
    """Stop a process, and wait until each of its threads has."""

    def is_stopped() -> bool:
        states = (
            (task / "stat").read_text().rpartition(")")[2].split()[0]
            for task in Path(f"/proc/{pid}/task").iterdir()
        )
        return all(state == "T" for state in states)

    os.kill(pid, signal.SIGSTOP)
    await until(is_stopped)


# --- blobs ----------------------------------------------------------------------------------------


async def test_damaged_blob_is_refused_at_the_mount(host: Host, source: Path, mode: str) -> None:
    image = host.save(source)
    flip_bit(host.cas.path(host.blob_of(image, b"/big")))
    async with host.running(mode) as fs:
        with pytest.raises(BlobCorruptError, match="damaged blobs"):
            await fs.mount_rootfs("root", [image])
        with pytest.raises(BlobCorruptError):
            await fs.mount_rootfs("root", [image])
        assert fs.statistics().rootfs == 0


async def test_missing_blob_is_refused_at_the_mount(host: Host, source: Path, mode: str) -> None:
    image = host.save(source)
    host.cas.delete(host.blob_of(image, b"/dir/other"))
    async with host.running(mode) as fs:
        with pytest.raises(BlobMissingError, match="missing blobs"):
            await fs.mount_rootfs("root", [image])


async def test_damaged_index_is_refused_at_the_mount(host: Host, source: Path, mode: str) -> None:
    image = host.save(source)
    flip_bit(host.images.index_path(image))
    async with host.running(mode) as fs:
        with pytest.raises(BlobCorruptError):
            await fs.mount_rootfs("root", [image])


async def test_damaged_and_missing_blobs_are_fetched_when_they_are_read(
    host: Host, source: Path, tmp_path: Path, mode: str
) -> None:
    image = host.save(source)
    other = DirectorySource(copy_of_objects(host, tmp_path / "other"))
    flip_bit(host.cas.path(host.blob_of(image, b"/big")))
    host.cas.delete(host.blob_of(image, b"/dir/other"))
    flip_bit(host.images.index_path(image))
    async with host.running(mode, sources=[other]) as fs:
        root = await fs.mount_rootfs("root", [image])
        assert await bytes_of(root.path / "big") == (source / "big").read_bytes()
        assert await bytes_of(root.path / "link") == (source / "dir/other").read_bytes()
        assert fs.statistics().fetch.fetched == 3


async def test_source_with_damaged_copies_does_not_help(
    host: Host, source: Path, tmp_path: Path, mode: str
) -> None:
    image = host.save(source)
    blob = host.blob_of(image, b"/big")
    other = copy_of_objects(host, tmp_path / "other")
    flip_bit(other / host.cas.path(blob).relative_to(host.cas.objects))
    host.cas.delete(blob)
    async with host.running(mode, sources=[DirectorySource(other)]) as fs:
        root = await fs.mount_rootfs("root", [image])
        assert await read_error(root.path / "big") == errno.EIO
    assert not host.cas.has(blob)


async def test_blob_that_vanishes_later_is_an_io_error(host: Host, source: Path, mode: str) -> None:
    image = host.save(source)
    async with host.running(mode) as fs:
        root = await fs.mount_rootfs("root", [image])
        host.cas.delete(host.blob_of(image, b"/dir/other"))
        assert await read_error(root.path / "dir" / "other") == errno.EIO
        assert await read_error(root.path / "big") == 0
        assert await read_error(root.path / "absent") == errno.ENOENT


async def test_blob_that_vanishes_later_is_fetched_once_for_all_readers(
    host: Host, source: Path, tmp_path: Path, mode: str
) -> None:
    image = host.save(source)
    other = DirectorySource(copy_of_objects(host, tmp_path / "other"))
    async with host.running(mode, sources=[other]) as fs:
        roots = [await fs.mount_rootfs(f"root{number}", [image]) for number in range(8)]
        host.cas.delete(host.blob_of(image, b"/big"))
        reads = (asyncio.to_thread((root.path / "big").read_bytes) for root in roots)
        assert set(await asyncio.gather(*reads)) == {(source / "big").read_bytes()}
        assert fs.statistics().fetch.fetched == 1


async def test_blob_changed_under_a_warm_image_is_never_served_by_hostd_fs(
    host: Host, source: Path
) -> None:
    image = host.save(source)
    async with host.running("fuse") as fs:
        root = await fs.mount_rootfs("root", [image])
        flip_bit(host.cas.path(host.blob_of(image, b"/big")))
        assert await read_error(root.path / "big") == errno.EIO


@pytest.mark.parametrize("damage", ["in place", "replaced", "deleted"])
async def test_blob_touched_under_a_warm_image_is_found_before_the_next_root(
    host: Host, source: Path, tmp_path: Path, damage: str
) -> None:
    image = host.save(source)
    other = copy_of_objects(host, tmp_path / "other")
    path = host.cas.path(host.blob_of(image, b"/big"))
    async with host.running("erofs") as fs:
        await fs.unmount_rootfs(await fs.mount_rootfs("before", [image]))
        if damage == "in place":
            flip_bit(path)
        else:
            content = path.read_bytes()
            path.unlink()
            if damage == "replaced":
                path.write_bytes(bytes([content[0] ^ 1]) + content[1:])
        with pytest.raises((BlobCorruptError, BlobMissingError)):
            await fs.mount_rootfs("after", [image])
        fs._fetcher.sources = (DirectorySource(other),)
        root = await fs.mount_rootfs("healed", [image])
        assert await bytes_of(root.path / "big") == (source / "big").read_bytes()


@pytest.mark.parametrize("damage", ["changed", "deleted", "collected"])
async def test_blobs_of_an_earlier_image_are_checked_again_only_after_a_touch(
    host: Host, source: Path, damage: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    images = []
    for number in range(3):
        (source / "more").write_bytes(bytes([number]) * 3_000)
        images.append(host.save(source))
    big = host.blob_of(images[0], b"/big")
    asked, invalid = [], host.cas.invalid

    def noting(digests, **options):
        asked.append(set(digests))
        return invalid(digests, **options)

    monkeypatch.setattr(host.cas, "invalid", noting)
    async with host.running("erofs") as fs:
        await fs.mount_rootfs("first", [images[0]])
        await fs.mount_rootfs("second", [images[1]])
        assert big in asked[0]
        assert asked[1] == {
            host.blob_of(images[1], b"/more"),
            host.images.manifest(images[1]).index,
        }
        if damage == "changed":
            flip_bit(host.cas.path(big))
        else:
            host.cas.delete(big)
        if damage == "collected":
            fs.expect_deletions()
        with pytest.raises((BlobCorruptError, BlobMissingError)):
            await fs.mount_rootfs("third", [images[2]])


async def test_blobs_that_come_in_do_not_cause_a_check(host: Host, source: Path) -> None:
    image = host.save(source)
    async with host.running("erofs") as fs:
        await fs.mount_rootfs("one", [image])
        (source / "more").write_bytes(os.urandom(3_000))
        other = host.save(source)
        host.cas.link_late(host.blob_of(other, b"/more"))
        assert fs._ready_layers._watch.touched() is False


class _Slow:
    """A source that never answers."""

    name = "slow"

    def __init__(self) -> None:
        self.asked = 0

    async def fetch(
        self, d: Digest, sink: Sink, *, offset: int = 0, length: int | None = None
    ) -> None:
        self.asked += 1
        await asyncio.get_running_loop().create_future()


async def test_source_that_hangs_is_an_io_error_in_time(
    host: Host, source: Path, mode: str
) -> None:
    image = host.save(source)
    slow = _Slow()
    async with host.running(mode, sources=[slow], timeout_s=0.5) as fs:
        root = await fs.mount_rootfs("root", [image])
        host.cas.delete(host.blob_of(image, b"/big"))
        began = time.monotonic()
        assert await read_error(root.path / "big") == errno.EIO
        assert time.monotonic() - began < WAIT_S
        assert slow.asked >= 1
        assert (root.path / "dir" / "small").read_bytes() == b"inline"


# --- hostd-fs -------------------------------------------------------------------------------------


@pytest.mark.usefixtures("resending_kernel")
async def test_containers_outlive_their_server(
    host: Host, source: Path, tmp_path: Path, mode: str
) -> None:
    image = host.save(source)
    other = copy_of_objects(host, tmp_path / "other")
    async with host.running(mode, sources=[DirectorySource(other)]) as fs:
        root = await fs.mount_rootfs("root", [image])
        listed = sorted(os.listdir(root.path))
        async with reader(root.path / "big", source / "big", seconds=2.0) as findings:
            first = await host.server_pid(fs)
            os.kill(first, signal.SIGKILL)
            await host.server_pid(fs, other_than=first)
            second = await host.server_pid(fs)
            os.kill(second, signal.SIGKILL)
            await host.server_pid(fs, other_than=second)
            good, errors, _ = await findings()
        assert good > 0
        assert errors == "-"
        assert sorted(os.listdir(root.path)) == listed
        host.cas.delete(host.blob_of(image, b"/dir/other"))
        assert await bytes_of(root.path / "link") == (source / "dir/other").read_bytes()
        fresh = await fs.mount_rootfs("fresh", [image])
        assert await bytes_of(fresh.path / "big") == (source / "big").read_bytes()
        assert host.mounts().count("fs") == 1
    assert host.mounts() == []


@pytest.mark.usefixtures("resending_kernel")
async def test_read_that_waits_when_the_server_dies_is_answered_by_the_next(
    host: Host, source: Path, tmp_path: Path, mode: str
) -> None:
    image = host.save(source)
    other = DirectorySource(copy_of_objects(host, tmp_path / "other"))
    slow = _Slow()
    async with host.running(mode, sources=[slow], timeout_s=60.0) as fs:
        root = await fs.mount_rootfs("root", [image])
        host.cas.delete(host.blob_of(image, b"/dir/other"))
        async with asyncio.TaskGroup() as tasks:
            reading = tasks.create_task(bytes_of(root.path / "link"))
            await until(lambda: slow.asked)
            fs._fetcher.sources = (other,)
            os.kill(await host.server_pid(fs), signal.SIGKILL)
        assert reading.result() == (source / "dir/other").read_bytes()


async def test_server_killed_many_times_keeps_coming_back(host: Host, source: Path) -> None:
    image = host.save(source)
    async with host.running("erofs") as fs:
        pid = None
        for number in range(4):
            pid = await host.server_pid(fs, other_than=pid)
            os.kill(pid, signal.SIGKILL)
            root = await fs.mount_rootfs(f"root{number}", [image])
            assert (root.path / "big").read_bytes() == (source / "big").read_bytes()
        assert host.mounts().count("fs") == 1


@pytest.mark.usefixtures("resending_kernel")
async def test_hung_server_is_killed_and_its_readers_are_served_by_the_next(
    host: Host, source: Path, mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("hostd.fs.supervisor.PING_INTERVAL_S", 0.2)
    monkeypatch.setattr("hostd.fs.supervisor.PONG_TIMEOUT_S", 2.0)
    image = host.save(source)
    async with host.running(mode) as fs:
        root = await fs.mount_rootfs("root", [image])
        host.cas.delete(host.blob_of(image, b"/dir/other"))
        first = await host.server_pid(fs)
        await stop(first)
        assert await read_error(root.path / "dir" / "other") == errno.EIO
        assert await read_error(root.path / "big") == 0
        await host.server_pid(fs, other_than=first)


@pytest.fixture
async def held_read(host, source, tmp_path, mode):
    """A root, and a read in it that hostd-fs has begun and not answered."""
    image = host.save(source)
    other = GatedSource(copy_of_objects(host, tmp_path / "other"))
    async with host.running(mode, sources=[other], timeout_s=60.0) as fs:
        root = await fs.mount_rootfs("root", [image])
        host.cas.delete(host.blob_of(image, b"/dir/other"))
        reading = asyncio.ensure_future(read_error(root.path / "link"))
        await until(other.asked.is_set)
        yield fs, root, other, reading


async def test_without_resend_a_stalled_server_keeps_its_reads(host, held_read, monkeypatch):
    fs, _, other, reading = held_read
    searches, search = [], draining.stop_when_idle

    async def noted(*arguments):
        searches.append(await search(*arguments))
        return searches[-1]

    monkeypatch.setattr(draining, "stop_when_idle", noted)
    monkeypatch.setattr("hostd.fs.supervisor.PONG_TIMEOUT_S", 0.2)
    pid = await host.server_pid(fs)
    await stop(pid)
    await until(lambda: searches)
    os.kill(pid, signal.SIGCONT)
    other.may_answer.set()
    assert await reading == 0
    assert not fs.faults().is_any_suspect(["root"])


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
async def test_without_resend_a_lost_server_costs_only_the_reads_that_it_held(
    host, source, held_read, monkeypatch, number
):
    fs, root, other, reading = held_read
    with monkeypatch.context() as impatient:
        impatient.setattr("hostd.fs.supervisor.PONG_TIMEOUT_S", 0.2)
        impatient.setattr("hostd.fs.supervisor.STALL_MAX_S", 0.0)
        os.kill(await host.server_pid(fs), number)
        await until(lambda: fs.faults().is_any_suspect(["root"]))
    assert await reading in (errno.ECONNABORTED, errno.EIO)
    other.may_answer.set()
    assert await bytes_of(root.path / "link") == (source / "dir/other").read_bytes()
    assert not fs.faults().is_any_broken(["root"])


async def test_mount_over_a_hung_server_does_not_block_the_loop(
    host: Host, source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("hostd.fs.rootfs.MOUNT_TIMEOUT_S", 4.0)
    image = host.save(source)
    async with host.running("fuse") as fs:
        await fs.mount_rootfs("warm", [image])
        await stop(await host.server_pid(fs))
        mount = asyncio.ensure_future(fs.mount_rootfs("root", [image]))
        for _ in range(20):
            began = time.monotonic()
            await asyncio.sleep(0.01)
            assert time.monotonic() - began < 3.5
        with pytest.raises(ContainerStartError, match="was not mounted within"):
            await mount
    assert host.mounts() == []


async def test_daemon_holds_nothing_open_below_its_own_mount(
    host: Host, source: Path, mode: str
) -> None:
    image = host.save(source)
    async with host.running(mode) as fs:
        await fs.mount_rootfs("root", [image])
        held = {os.readlink(f"/proc/self/fd/{fd}") for fd in _descriptors()}
        assert [path for path in held if path.startswith(f"{host.run_dir}/fs/")] == []


def _descriptors() -> list[str]:
    return [fd for fd in os.listdir("/proc/self/fd") if os.path.lexists(f"/proc/self/fd/{fd}")]


async def test_server_that_cannot_start_is_a_clear_error(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONHOME", "/nonexistent")
    fs = host.file_system("erofs")
    with pytest.raises(ContainerStartError, match="while it started"):
        await fs.start()
    assert host.mounts() == []
