"""Hosts with ZFS or a strict AppArmor say what they cannot do."""

import errno
from pathlib import Path

import pytest

from hostd.fs import mounting
from hostd.runtime.volumes.live.nfs_support import is_on_zfs
from hostd.slurm import enter_image


@pytest.mark.parametrize(
    ("path", "is_zfs"), [("/tank/a", True), ("/tank/disk/a", False), ("/tanker", False)]
)
def test_the_innermost_mount_says_whether_a_directory_is_on_zfs(monkeypatch, path, is_zfs):
    entries = [
        mounting.MountEntry(path=Path(point), fstype=kind, source="", device="0:1")
        for point, kind in (("/", "ext4"), ("/tank", "zfs"), ("/tank/disk", "xfs"))
    ]
    monkeypatch.setattr(mounting, "mount_entries", lambda: entries)
    assert is_on_zfs(Path(path)) == is_zfs


@pytest.mark.parametrize(
    ("setting", "said"), [("1", "AppArmor denies"), ("0", "Permission denied")]
)
def test_a_denied_user_namespace_names_apparmor_if_it_restricts_them(
    monkeypatch, tmp_path, setting, said
):
    def deny(*_, **__):
        raise PermissionError(errno.EACCES, "Permission denied")

    (tmp_path / "setting").write_text(f"{setting}\n")
    monkeypatch.setattr(enter_image, "APPARMOR_SETTING", tmp_path / "setting")
    monkeypatch.setattr(enter_image, "_make_namespaces", deny)
    with pytest.raises(PermissionError, match=said):
        enter_image._enter(str(tmp_path), [], is_root=False)
