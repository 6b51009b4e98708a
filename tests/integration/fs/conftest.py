"""Fixtures of the tests of hostd/fs that mount."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from hostd.fs import CAS, ImageStore
from hostd.fs.disks import disk_calls
from hostd.linux import kernel
from tests.integration.fs.fs_host import Host


@pytest.fixture
def host(tmp_path: Path) -> Host:
    run_dir = tmp_path / "run"
    run_dir.mkdir()
    cas = CAS(tmp_path / "data" / "cas")
    return Host(tmp_path / "data", run_dir, cas, ImageStore(cas, tmp_path / "data" / "images"))


@pytest.fixture
def source(tmp_path: Path) -> Path:
    """A small tree: two files with blobs, a small one, a link."""
    top = tmp_path / "source"
    (top / "dir").mkdir(parents=True)
    (top / "big").write_bytes(os.urandom(200_000))
    (top / "dir" / "other").write_bytes(os.urandom(5_000))
    (top / "dir" / "small").write_bytes(b"inline")
    (top / "link").symlink_to("dir/other")
    return top


@pytest.fixture
def resending_kernel(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the kernel send the requests of a dead hostd-fs again, as it does from Linux 6.9 on."""
    monkeypatch.setenv(kernel.SWITCH_VARIABLE, kernel.OWN_KERNEL)
    if not kernel.FUSE_RESEND.is_expected():
        pytest.skip("not here: this kernel cannot send FUSE requests again")


@pytest.fixture(params=["erofs", "fuse"])
def mode(request: pytest.FixtureRequest) -> str:
    """A way with the kernel and one without; what follows from them is the same for all."""
    return str(request.param)


@pytest.fixture(params=["erofs", "tmpfs", "fuse"])
def way(request: pytest.FixtureRequest) -> str:
    """Every way of serving an image."""
    return str(request.param)


@pytest.fixture(autouse=True)
def _busy_disks_answer(monkeypatch):
    """A busy test machine must not make an added disk seem to hang."""
    monkeypatch.setattr(disk_calls, "LOOP_WAIT_S", 60)
