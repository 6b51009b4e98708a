"""Real jobs on a host whose disks are small, and that gets and loses a disk."""

import hashlib
import os
import shutil

import pytest

from tests.cluster.lab import wait_for
from tests.support.disks import MIB, ext4_disk
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.root, pytest.mark.cluster, pytest.mark.long]


def put(lab, name, sizes):
    """Make a volume, and return the MD5 of its files in a row."""
    folder = lab.data_set(name, sizes)
    lab.ctl("volume", "create", name)
    lab.ctl("volume", "put", name, folder, "/data")
    return hashlib.md5(b"".join(each.read_bytes() for each in sorted(folder.iterdir()))).hexdigest()


def test_job_reads_a_file_three_times_its_disk_and_has_room_to_write():
    with SmallLab(3, disks={3: 128}) as lab:
        checksum = put(lab, "huge", [384 * MIB])
        script = (
            "exec 3</v/data/shard-0000; md5sum /v/data/* & md5sum /v/data/*; wait;"
            f" head -c {16 * MIB} /dev/urandom >/tmp/checkpoint && md5sum /v/data/*"
        )
        assert lab.job(3, script, "--wait", "--volume", "huge:/v").count(checksum) == 3


def test_disk_is_added_under_a_running_job_and_refilled_after_its_loss(tmp_path):
    with ext4_disk(tmp_path / "added", 256) as added, SmallLab(2, disks={2: 128}) as lab:
        host, first = lab.host(2), put(lab, "first", [2 * MIB] * 35)
        script = "echo begun; until [ -e /tmp/go ]; do sleep 0.1; done; cat /v/data/* | md5sum"
        job = lab.job(2, script, "--volume", "first:/v").split()[-1]
        wait_for("the job runs", lambda: "begun" in lab.ctl("logs", job))

        host.kill9()
        host.settings["fs.directories"] = added
        host.start()
        quarter = shutil.disk_usage(host.data_dir).total // 4
        wait_for("blobs move", lambda: shutil.disk_usage(host.data_dir).free > quarter)
        assert 2 * MIB in map(os.path.getsize, added.glob("hostd-store/objects/*/*"))
        for folder in host.run_dir.glob("rootfs/*/tmp"):
            (folder / "go").touch()
        wait_for("the job reads all of its files", lambda: first in lab.ctl("logs", job))

        second = put(lab, "second", [130 * MIB])
        lab.wait_for_copies()
        host.stop()
        shutil.rmtree(added / "hostd-store")
        host.start()
        assert "was found empty" in host.hostctl("doctor").stdout
        lab.wait_for_copies()
        assert 130 * MIB in map(os.path.getsize, added.glob("hostd-store/objects/*/*"))
        assert second in lab.job(2, "md5sum /v/data/*", "--wait", "--volume", "second:/v")
