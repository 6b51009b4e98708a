"""The daemon dies; hostd-fs and what containers read go on, and the next daemon takes them over."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import psutil
import pytest

from hostd.fs import CAS, DirectorySource, desertion, mounting
from hostd.fs.disks.roster import attach
from hostd.fs.supervisor import Supervisor
from hostd.ids import ImageId
from tests.integration.fs.fs_host import GatedSource, Host, bytes_of, copy_of_objects, reader, until
from tests.support.disks import ext4_disk

pytestmark = pytest.mark.root


@pytest.fixture(params=["erofs", "fuse"])
def mode(request: pytest.FixtureRequest) -> str:
    """What is mounted in the tmpfs way is kept as in the EROFS way."""
    return str(request.param)


DAEMON = """
import asyncio, os, signal, sys
from pathlib import Path
from hostd.fs import CAS, Fetcher, FileSystem, ImageStore
top, mode, image = Path(sys.argv[1]), sys.argv[2], sys.argv[3]

async def main():
    cas = CAS(top / "data" / "cas")
    fs = FileSystem(cas=cas, images=ImageStore(cas, top / "data" / "images"), data_dir=top / "data",
                    run_dir=top / "run", mode=mode.partition("+")[0], may_hide="+" in mode,
                    fetcher=Fetcher(cas, [], 5.0))
    await fs.start()
    for number in range(3):
        root = await fs.mount_rootfs(f"root{number}", [image])
        (root.path / "written").write_bytes(b"x" * 1000)
    print(fs.statistics().server.pid, flush=True)
    os.kill(os.getpid(), signal.SIGKILL)

asyncio.run(main())
"""


async def killed_daemon(host: Host, image: ImageId, mode: str) -> int:
    """A daemon mounts root0 to root2 and is killed; returns the process id of its hostd-fs."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", DAEMON, host.run_dir.parent, mode, image,
        stdout=asyncio.subprocess.PIPE, env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[3])},
    )  # fmt: skip
    out, _ = await process.communicate()
    return int(out.split()[-1])


@pytest.fixture(autouse=True)
async def nothing_left(host: Host) -> AsyncIterator[None]:
    yield
    assert host.mounts() == []


async def ended(pid: int) -> None:
    """Wait until a process is gone, or a zombie of whoever inherited it."""

    def is_gone() -> bool:
        with contextlib.suppress(FileNotFoundError):
            return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
        return True

    await until(is_gone)


@pytest.mark.usefixtures("resending_kernel")
async def test_next_daemon_goes_on_with_the_server_and_the_roots_that_are_needed(
    host: Host, source: Path, tmp_path: Path, mode: str
) -> None:
    image = host.save(source)
    other = DirectorySource(copy_of_objects(host, tmp_path / "other"))
    pid = await killed_daemon(host, image, mode)
    root = host.run_dir / "rootfs" / "root0"
    number = (root / "dir").stat().st_ino
    async with reader(root / "big", source / "big", seconds=4.0) as findings:
        # Nobody can bring this one until there is a daemon again.
        host.cas.delete(host.blob_of(image, b"/dir/other"))
        waiting = asyncio.create_task(asyncio.to_thread((root / "link").read_bytes))
        async with host.running(mode, sources=[other], keep=["root0", "gone"]) as fs:
            assert fs.statistics().server.pid == pid
            assert await waiting == (source / "dir/other").read_bytes()
            points = {"fs", "rootfs/root0"} | ({f"images/{image}"} if mode == "erofs" else set())
            assert set(host.mounts()) == points
            kept = fs.adopt_rootfs("root0")
            assert kept is not None
            assert (kept.path, kept.images) == (root, [image])
            assert (kept.upper / "written").read_bytes() == b"x" * 1000
            assert fs.adopt_rootfs("gone") is None
            fresh = await fs.mount_rootfs("root1", [image])
            assert not (fresh.path / "written").exists()

            os.kill(pid, signal.SIGKILL)
            await host.server_pid(fs, other_than=pid)
            good, errors, _ = await findings()
            assert good > 0
            assert errors == "-"
            assert (root / "dir").stat().st_ino == number
            await fs.unmount_rootfs(kept)
            assert not kept.upper.exists()


@pytest.mark.usefixtures("resending_kernel")
async def test_server_of_other_code_is_replaced_below_its_mount(
    host: Host, source: Path, mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    image = host.save(source)
    pid = await killed_daemon(host, image, mode)
    root = host.run_dir / "rootfs" / "root0"
    number = (root / "dir").stat().st_ino
    monkeypatch.setattr("hostd.fs.supervisor._code_tag", lambda: "9.9.9")
    async with (
        reader(root / "big", source / "big", seconds=2.0) as findings,
        host.running(mode, keep=["root0"]) as fs,
    ):
        assert fs.statistics().server.pid != pid
        good, errors, _ = await findings()
        assert good > 0
        assert errors == "-"
        assert (root / "dir").stat().st_ino == number
        assert fs.adopt_rootfs("root0") is not None


async def test_without_resend_an_outdated_server_serves_until_it_is_idle(
    host, source, tmp_path, mode, monkeypatch
):
    image = host.save(source)
    other = GatedSource(copy_of_objects(host, tmp_path / "other"))
    pid = await killed_daemon(host, image, mode)
    root = host.run_dir / "rootfs" / "root0"
    host.cas.delete(host.blob_of(image, b"/dir/other"))
    monkeypatch.setattr("hostd.fs.supervisor._code_tag", lambda: "9.9.9")
    monkeypatch.setattr(Supervisor, "_can_successor_start", lambda _: other.asked.wait(60))
    with ext4_disk(tmp_path / "added", 32) as added:
        attach(host.cas.root, [added])
        with contextlib.closing(CAS(host.cas.root)) as host.cas:
            waiting = asyncio.create_task(bytes_of(root / "link"))
            async with host.running(mode, sources=[other], keep=["root0"]) as fs:
                assert fs.statistics().server.pid == pid
                assert host.cas.disks.writable() == [host.cas.disks.home]
                other.may_answer.set()
                assert await waiting == (source / "dir/other").read_bytes()
                await host.server_pid(fs, other_than=pid)
                assert host.cas.disks.writable() == list(host.cas.disks.all)
                assert await bytes_of(root / "big") == (source / "big").read_bytes()
                assert not fs.faults().is_any_suspect(["root0"])


async def test_without_resend_a_busy_reader_notices_no_replacement(host, source, monkeypatch):
    pid = await killed_daemon(host, host.save(source), "fuse")
    monkeypatch.setattr("hostd.fs.supervisor._code_tag", lambda: "9.9.9")
    async with (
        reader(host.run_dir / "rootfs/root0/big", source / "big", seconds=4.0) as findings,
        host.running("fuse", keep=["root0"]) as fs,
    ):
        await host.server_pid(fs, other_than=pid)
        good, errors, _ = await findings()
        assert good > 0
        assert errors == "-"


async def test_a_server_stays_if_its_successor_cannot_start(host, source, monkeypatch):
    pid = await killed_daemon(host, host.save(source), "fuse")
    monkeypatch.setattr("hostd.fs.supervisor._code_tag", lambda: "9.9.9")
    monkeypatch.setenv("PYTHONHOME", "/nonexistent")
    async with host.running("fuse", keep=["root0"]) as fs:
        assert fs.statistics().server.pid == pid
        assert await bytes_of(host.run_dir / "rootfs/root0/big") == (source / "big").read_bytes()


async def test_root_below_whiteouts_is_kept_with_its_images(host: Host, source: Path) -> None:
    image = host.save(source)
    await killed_daemon(host, image, "fuse+whiteouts")
    async with host.running("fuse+whiteouts", keep=["root0"]) as fs:
        kept = fs.adopt_rootfs("root0")
        assert kept is not None
        assert kept.images == [image]
        assert set(host.mounts()) == {"fs", "rootfs/root0", f"images/{image}", "images/whiteouts"}
        for root in (kept, await fs.mount_rootfs("root1", [image])):
            content = await asyncio.to_thread((root.path / "big").read_bytes)
            assert content == (source / "big").read_bytes()


async def test_server_that_was_left_stopped_serves_the_next_daemon(
    host: Host, source: Path, mode: str
) -> None:
    image = host.save(source)
    pid = await killed_daemon(host, image, mode)
    os.kill(pid, signal.SIGSTOP)
    async with host.running(mode, keep=["root0"]) as fs:
        kept = fs.adopt_rootfs("root0")
        assert kept is not None
        assert (
            await asyncio.to_thread((kept.path / "big").read_bytes) == (source / "big").read_bytes()
        )


async def test_daemon_after_the_death_of_both_keeps_what_needs_no_server(
    host: Host, source: Path, mode: str
) -> None:
    image = host.save(source)
    pid = await killed_daemon(host, image, mode)
    os.kill(pid, signal.SIGKILL)
    await ended(pid)
    async with host.running(mode, keep=["root0"]) as fs:
        kept = fs.adopt_rootfs("root0")
        assert kept is not None
        assert (kept.upper / "written").read_bytes() == b"x" * 1000
        assert fs.faults().is_any_broken(["root0"]) == (mode == "fuse")
        if mode != "fuse":
            assert (kept.path / "big").read_bytes() == (source / "big").read_bytes()


async def test_server_without_a_daemon_ends_when_nobody_uses_its_roots(
    host: Host, source: Path, mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    image = host.save(source)
    pid = await killed_daemon(host, image, mode)
    root = host.run_dir / "rootfs" / "root1"
    unshare = shutil.which("unshare")
    assert unshare is not None
    # As in a container: a mount namespace of its own, where the root is at another place.
    script = (
        f"mount --bind {root} /mnt && umount -R {host.run_dir}/rootfs/* &&"
        " sh -c 'echo $$; exec sleep 60'; read line"
    )
    container = await asyncio.create_subprocess_exec(
        unshare, "--mount", "--propagation", "private", "sh", "-c", script,
        stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE,
    )  # fmt: skip
    assert container.stdout is not None
    child = psutil.Process(int(await container.stdout.readline()))
    mount_entries = mounting.mount_entries

    def after_the_childs_end(process="self"):
        """The container's newest process ends after it was listed, as a script's commands do."""
        if process != "self" and child.is_running():
            child.kill()
            child.wait(60)
        return mount_entries(process)

    monkeypatch.setattr(mounting, "mount_entries", after_the_childs_end)
    assert not await asyncio.to_thread(desertion.clear, host.run_dir)
    assert not child.is_running()
    assert (root / "big").read_bytes() == (source / "big").read_bytes()
    await container.communicate(b"\n")
    with (root / "dir" / "small").open("rb"):
        assert not await asyncio.to_thread(desertion.clear, host.run_dir)
    assert await asyncio.to_thread(desertion.clear, host.run_dir)
    await ended(pid)


DAEMON_THAT_DIES_IN_A_SHIFTED_MOUNT = DAEMON.replace(
    "    for number in range(3):\n",
    """    from hostd.fs import mounting
    await fs.mount_rootfs("first", [image], is_shifted=True)
    mounting.mount_overlay = lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL)
    await fs.mount_rootfs("box", [image], is_shifted=True)
    for number in range(3):
""",
)


async def test_a_shifted_root_is_made_again_after_the_daemon_died_while_mounting_it(host, source):
    image = host.save(source)
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", DAEMON_THAT_DIES_IN_A_SHIFTED_MOUNT, host.run_dir.parent, "erofs",
        image, cwd=Path(__file__).parents[3],
    )  # fmt: skip
    assert await process.wait() == -signal.SIGKILL
    assert any(point.startswith("rootfs/+box/") for point in host.mounts())
    async with host.running("erofs") as fs:
        assert list((host.run_dir / "rootfs").iterdir()) == []
        root = await fs.mount_rootfs("box", [image], is_shifted=True)
        assert root.first_id
        assert (root.path / "big").read_bytes() == (source / "big").read_bytes()
