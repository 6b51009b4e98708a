"""The ways a host can mount: found by trying, with the next best one when something is refused."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import NoReturn

import pytest

from hostd.errors import ContainerStartError
from hostd.fs import Tree, directory, ingest_directory, mounting, small_file
from hostd.fs.erofs import write_index
from hostd.fs.ownership import Owner
from hostd.fs.probe import probe
from hostd.fs.shifted import FIRST_ID
from hostd.ids import new_id
from hostd.linux import kernel
from hostd.model import ImageConfig
from hostd.runtime.saving.set_aside import keep_unsaved
from tests.integration.fs.fs_host import Host, until

pytestmark = pytest.mark.root


@pytest.fixture
def image(tmp_path: Path) -> Path:
    root = directory()
    root.children[b"file"] = small_file(b"content")
    path = tmp_path / "image.erofs"
    path.write_bytes(write_index(Tree(root)))
    return path


def refuse_erofs(monkeypatch: pytest.MonkeyPatch, *, only_files: bool = False) -> None:
    """Make this kernel one without EROFS, or one that mounts block devices only."""
    real = mounting.mount

    def mount(source: str, target: Path, fstype: str, *, flags: int, options: str) -> None:
        if fstype == "erofs" and not (only_files and source.startswith("/dev/loop")):
            raise OSError(errno.ENOTBLK if only_files else errno.ENODEV, "refused by the test")
        real(source, target, fstype, flags=flags, options=options)

    monkeypatch.setattr(mounting, "mount", mount)


def refuse_tmpfs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make this kernel one without fsopen(2), which is older than data-only layers."""

    def detached_tmpfs() -> NoReturn:
        raise OSError(errno.ENOSYS, "too old")

    monkeypatch.setattr(mounting, "detached_tmpfs", detached_tmpfs)


async def test_loop_device_stands_in_and_goes_with_its_mount(
    image: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    refuse_erofs(monkeypatch, only_files=True)
    target = tmp_path / "mounted"
    target.mkdir()
    mounting.mount_erofs(image, target)
    (entry,) = mounting.mounts_below(target)
    assert entry.source.startswith("/dev/loop")
    assert (target / "file").read_bytes() == b"content"
    backing = Path("/sys/block") / Path(entry.source).name / "loop" / "backing_file"
    assert backing.read_text().strip() == str(image)
    mounting.unmount(target)
    await until(lambda: not backing.exists())


def test_sweep_takes_off_stacked_and_nested_mounts_and_nothing_beside(
    image: Path, tmp_path: Path
) -> None:
    top, beside = tmp_path / "top", tmp_path / "top-beside"
    for path in (top, beside):
        path.mkdir()
        mounting.mount("none", path, "tmpfs", flags=0, options="size=64k")
    (top / "a b").mkdir()
    for _ in range(3):
        mounting.mount_erofs(image, top / "a b")
    held = os.open(top / "a b" / "file", os.O_RDONLY)
    try:
        assert mounting.sweep(top) == 4
        assert mounting.mounts_below(top) == []
        assert len(mounting.mounts_below(beside)) == 1
    finally:
        os.close(held)
        mounting.unmount(beside)


def test_probe_finds_erofs_here_and_leaves_nothing(tmp_path: Path) -> None:
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    findings = probe(tmp_path / "probe", [scratch], wanted="auto")
    assert (findings.mode, findings.scratch) == ("erofs", scratch)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["scratch"]
    assert list(scratch.iterdir()) == []


def test_probe_settles_for_fuse_and_says_why(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    refuse_erofs(monkeypatch)
    refuse_tmpfs(monkeypatch)
    findings = probe(tmp_path / "probe", [tmp_path], wanted="auto")
    assert (findings.mode, findings.why) == ("fuse", "erofs: refused by the test; tmpfs: too old")
    for wanted, problem in (("erofs", "refused by the test"), ("tmpfs", "too old")):
        with pytest.raises(ContainerStartError, match=problem):
            probe(tmp_path / "probe", [tmp_path], wanted=wanted)


def test_probe_takes_the_next_place_for_uppers(tmp_path: Path) -> None:
    first, second = tmp_path / "first", tmp_path / "second"
    parts = [tmp_path / name for name in ("lower", "upper", "work")]
    for path in (first, second, *parts):
        path.mkdir()
    # An overlay cannot be the upper file system of another.
    layers = mounting.OverlayLayers(lower=[parts[0]], upper=parts[1], work=parts[2])
    mounting.mount_overlay(first, layers)
    try:
        assert probe(tmp_path / "probe", [first, second], wanted="auto").scratch == second
        with pytest.raises(ContainerStartError, match="takes no upper directory"):
            probe(tmp_path / "probe", [first], wanted="auto")
    finally:
        mounting.unmount(first)


async def test_host_without_erofs_serves_from_a_tmpfs_and_says_why(
    host: Host, source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    refuse_erofs(monkeypatch)
    image = host.save(source)
    async with host.running("auto") as fs:
        assert (fs.mode, fs.why) == (
            "tmpfs",
            "a redirect from a tmpfs into a data layer was read, with metacopy=on; not from EROFS: refused by the test",
        )
        root = await fs.mount_rootfs("root", [image])
        assert (root.path / "big").read_bytes() == (source / "big").read_bytes()


def no_memory(*_: object, **__: object) -> NoReturn:
    raise OSError(errno.ENOMEM, "no memory")


async def test_half_made_tmpfs_is_nowhere(
    host: Host, source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    image = host.save(source)
    async with host.running("tmpfs") as fs:
        with monkeypatch.context() as patched:
            patched.setattr(os, "symlink", no_memory)
            await fs.prepare_image(image)
        assert host.mounts() == ["fs"]
        root = await fs.mount_rootfs("root", [image])
        assert (root.path / "link").readlink() == Path("dir/other")


async def test_host_without_data_layers_serves_by_fuse(
    host: Host, source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    refuse_erofs(monkeypatch)
    refuse_tmpfs(monkeypatch)
    image = host.save(source)
    async with host.running("auto") as fs:
        assert fs.mode == "fuse"
        root = await fs.mount_rootfs("root", [image])
        assert (root.path / "big").read_bytes() == (source / "big").read_bytes()


async def test_host_with_loop_devices_only_serves_by_erofs(
    host: Host, source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    refuse_erofs(monkeypatch, only_files=True)
    image = host.save(source)
    async with host.running("auto") as fs:
        assert fs.mode == "erofs"
        root = await fs.mount_rootfs("root", [image])
        assert (root.path / "big").read_bytes() == (source / "big").read_bytes()


@pytest.mark.parametrize(
    ("version", "mode", "metacopy", "hidden"),
    [("5.15", "fuse", False, "erofs"), ("6.8", "erofs", True, None)],
)
def test_the_switch_leads_to_the_way_of_its_kernel(
    tmp_path, monkeypatch, version, mode, metacopy, hidden
):
    monkeypatch.setenv(kernel.SWITCH_VARIABLE, version)
    found = probe(tmp_path / "probe", [tmp_path], wanted="auto", may_hide=True)
    assert (found.mode, found.metacopy, found.hidden) == (mode, metacopy, hidden)


async def test_the_copy_of_a_volume_has_a_label_that_old_kernels_mount(host, source):
    tree = ingest_directory(source, host.cas)
    image = host.images.save(tree, ImageConfig(), volume=new_id("vo"))
    async with host.running("erofs") as fs:
        await fs.mount_rootfs("root", [image], owner=Owner(1000, 1000))
        assert [each.fstype for each in mounting.mounts_below(host.run_dir / "images")] == ["erofs"]


def refuse_metacopy(monkeypatch):
    real = mounting.mount

    def mount(source, target, fstype, *, flags, options):
        if "metacopy=on" in options:
            raise OSError(errno.EINVAL, "refused by the test")
        real(source, target, fstype, flags=flags, options=options)

    monkeypatch.setattr(mounting, "mount", mount)


@pytest.mark.parametrize("version", ["5.15", "6.8"])
@pytest.mark.parametrize(
    ("refusals", "is_served_by_kernel"),
    [([refuse_erofs], True), ([refuse_erofs, refuse_tmpfs], False), ([refuse_metacopy], False)],
)
async def test_a_mount_that_fails_after_the_probe_tries_the_next_way(
    host, source, monkeypatch, version, refusals, is_served_by_kernel
):
    monkeypatch.setenv(kernel.SWITCH_VARIABLE, version)
    image = host.save(source)
    async with host.running("auto+whiteouts") as fs:
        for refuse in refusals:
            refuse(monkeypatch)
        root = await fs.mount_rootfs("root", [image], function="f")
        assert root.is_served_by_kernel == is_served_by_kernel
        assert (root.path / "big").read_bytes() == (source / "big").read_bytes()


async def test_a_root_is_shifted_on_a_kernel_that_needs_metacopy(host, source, monkeypatch):
    monkeypatch.setenv(kernel.SWITCH_VARIABLE, "6.8")
    async with host.running("auto") as fs:
        root = await fs.mount_rootfs("root", [host.save(source)], is_shifted=True)
        assert (root.path / "big").stat().st_uid == FIRST_ID


async def test_an_unsaved_layer_shows_which_files_hold_no_data(host, source):
    async with host.running("erofs") as fs:
        root = await fs.mount_rootfs("root", [host.save(source)])
        (root.path / "big").chmod(0o600)
        (root.path / "new").write_text("written")
        await fs.unmount_rootfs(root, keep_upper=True)
        place = keep_unsaved(root.upper, host.data_dir)
    assert sorted(os.listdir(place)) == ["big.content-unchanged", "new"]


async def test_read_ahead_of_the_server_is_raised(host: Host) -> None:
    async with host.running("fuse"):
        (entry,) = mounting.mounts_below(host.run_dir / "fs")
        knob = Path(f"/sys/class/bdi/{entry.device}/read_ahead_kb")
        assert knob.read_text().strip() == "1024"
