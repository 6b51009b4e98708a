"""A read-only volume is served by the kernel also on hosts where a writable one cannot be."""

import os

import pytest

SETTINGS = {"fs.mode": "fuse"}


@pytest.mark.parametrize(("suffix", "uses_hostd_fs"), [(":ro", False), ("", True)])
def test_only_a_writable_volume_goes_through_hostd_fs(daemon, tmp_path, suffix, uses_hostd_fs):
    name, text = f"served-{os.urandom(4).hex()}", os.urandom(2_500).hex()
    (tmp_path / "file").write_text(text)
    assert daemon.hostctl("volume", "create", name).returncode == 0
    assert daemon.hostctl("volume", "put", name, str(tmp_path / "file"), "/file").returncode == 0
    job = ("-q", "submit", "--wait", "--no-files", "--volume", f"{name}:/data{suffix}")
    script = "grep ' /data ' /proc/mounts; ls -A /data; cat /data/file"
    mount, *seen = daemon.hostctl(*job, "sh", "-c", script).stdout.splitlines()
    assert ("/fs/img/" in mount, seen) == (uses_hostd_fs, ["file", text])
    assert daemon.hostctl("--yes", "volume", "delete", name).returncode == 0
