"""The script that puts an instance's data on its local disks, run on loop devices."""

import subprocess
from contextlib import ExitStack

import pytest

from hostd.cloud.bootstrap import local_disk

pytestmark = pytest.mark.root
EC2_NAME, GCE_NAME = "nvme-Amazon_EC2_NVMe_Instance_Storage_AWS1", "google-local-nvme-ssd-0"
DISK_MIB = 64


def run(*command):
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=60).stdout


@pytest.fixture
def disk(tmp_path):
    (tmp_path / "names").mkdir()
    (tmp_path / "boot").mkdir()
    run("truncate", "-s", f"{DISK_MIB}M", tmp_path / "disk")
    with ExitStack() as stack:
        device = run("losetup", "--find", "--show", tmp_path / "disk").strip()
        stack.callback(run, "losetup", "--detach", device)
        yield device


def boot(directory, disk, *names, before="", boot_mib=8):
    """Run the script twice in a mount namespace. Return its words, and what the data lies on."""
    for name in names:
        (directory / "names" / name).symlink_to(disk)
    data = directory / "boot/data"
    script = local_disk.script(
        str(data), names=str(directory / "names"), fstab=str(directory / "fstab")
    )
    (directory / "script").write_text(f"set -eu\n{script}")
    steps = f"""mount -t tmpfs -o size={boot_mib}m tmpfs {directory}/boot
        {before}
        sh {directory}/script; sh {directory}/script
        ls {data}; findmnt -n -o SOURCE --target {data}"""
    *said, source = run("unshare", "--mount", "sh", "-ec", steps).splitlines()
    return "\n".join(said), source


@pytest.mark.parametrize("names", [(EC2_NAME, f"{EC2_NAME}_1"), (GCE_NAME,)])
def test_a_blank_disk_is_formatted_and_mounted_once(tmp_path, disk, names):
    assert boot(tmp_path, disk, *names)[1] == disk
    assert len((tmp_path / "fstab").read_text().splitlines()) == 1


def test_a_file_system_that_the_image_has_mounted_is_used_as_it_is(tmp_path, disk):
    own = tmp_path / "boot/own"
    before = f"mkfs.ext4 -q {disk}; mkdir {own}; mount {disk} {own}; touch {own}/of-the-image"
    said, source = boot(tmp_path, disk, EC2_NAME, before=before)
    assert ("of-the-image" in said, source) == (True, disk)


def test_a_file_system_that_the_image_is_still_making_is_waited_for(tmp_path, disk):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/systemctl").write_text(f"""#!/bin/sh
        cd {tmp_path}
        if mkdir asked; then echo "7 dlami-nvme.service start running"
        elif mkdir made; then mkdir made/of-the-image; mkfs.ext4 -q -d made {disk}; fi""")
    (tmp_path / "bin/systemctl").chmod(0o755)
    said, source = boot(tmp_path, disk, EC2_NAME, before=f"PATH={tmp_path}/bin:$PATH")
    assert ("of-the-image" in said, source) == (True, disk)


def test_a_disk_with_other_data_is_left_alone(tmp_path, disk):
    said, source = boot(tmp_path, disk, EC2_NAME, before=f"mkswap {disk} >/dev/null")
    assert ("holds other data" in said, source) == (True, "tmpfs")
    assert run("blkid", "-p", "-o", "value", "-s", "TYPE", disk).strip() == "swap"


def test_a_network_disk_is_never_touched(tmp_path, disk):
    said, source = boot(tmp_path, disk, "nvme-Amazon_Elastic_Block_Store_vol1")
    assert ("shows no local disk" in said, source) == (True, "tmpfs")
    assert not any((tmp_path / "disk").read_bytes()[: 2**20])


def test_a_boot_disk_with_more_room_keeps_the_data(tmp_path, disk):
    said, source = boot(tmp_path, disk, GCE_NAME, boot_mib=2 * DISK_MIB)
    assert ("the boot disk has more room" in said, source) == (True, "tmpfs")
