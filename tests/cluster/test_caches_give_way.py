"""Jobs read and write far more than their host's disk holds."""

import hashlib

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import MIB, SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.takes_turns]
DISK_MIB = 64
OWNERS_DISK_MIB = 160
"""Copies that cannot go leave readers a twentieth of the disk, which must hold a chunk of 4 MiB."""


@pytest.mark.parametrize(
    ("hosts", "mode", "sizes"),
    [
        (3, "auto", [17 * MIB] * 4 + [MIB] * 100),
        pytest.param(3, "auto", [20 * MIB] * 16 + [MIB] * 320, marks=pytest.mark.long),
        pytest.param(3, "fuse", [17 * MIB] * 4 + [MIB] * 100, marks=pytest.mark.long),
        pytest.param(2, "auto", [17 * MIB] * 6 + [MIB] * 10, marks=pytest.mark.long),
    ],
    ids=["larger", "ten times as large", "through FUSE", "with one other holder"],
)
def test_a_job_reads_two_epochs_of_a_data_set_larger_than_its_disk(hosts, mode, sizes):
    disk_mib = DISK_MIB if hosts > 2 else OWNERS_DISK_MIB
    with SmallLab(hosts, disks={hosts: disk_mib}, settings={"fs.mode": mode}) as lab:
        lab.ctl("volume", "create", "set")
        lab.ctl("volume", "put", "set", shards := lab.data_set("set", sizes), "/set")
        script = "for epoch in 1 2; do cat /data/set/* | md5sum; done"
        lab.job(hosts, script, "--volume", "set:/data:ro", "--name", "train", "--wait")
        expected = hashlib.md5(usedforsecurity=False)
        for each in sorted(shards.iterdir()):
            expected.update(content := each.read_bytes())
            assert len(lab.holders(content)) >= hosts - 1
        assert lab.ctl("logs", "train").count(expected.hexdigest()) == 2


@pytest.mark.parametrize(
    ("hosts", "path"),
    [
        (2, "model"),
        pytest.param(1, "model", marks=pytest.mark.long),
        pytest.param(3, "/runs/model", marks=pytest.mark.long),
    ],
)
def test_a_job_that_replaces_its_checkpoint_needs_room_for_a_few(hosts, path):
    lab = SmallLab(hosts, disks=dict.fromkeys(range(1, hosts + 1), DISK_MIB))
    for host in lab.hosts:
        host.time_scale = 0.02
    with lab:
        lab.ctl("volume", "create", "runs")
        job = lab.job(
            hosts, "until [ -e /tmp/end ]; do sleep 0.1; done", "--volume", "runs:/runs"
        ).strip()
        wait_for("its start", lambda: lab.try_ctl("exec", job, "true").returncode == 0)
        for step in range(14):
            content = (b"%07d\n" % step) * (7 * MIB // 8)
            # A file that grows during a save is stored in pieces, which `holders` does not find.
            write = f"truncate -s {len(content)} {path}; yes {step:07} | head -c {len(content)}"
            lab.ctl("exec", job, "--", "sh", "-c", f"{write} 1<>{path}")
            wait_for(f"save {step}", lambda at=content: len(lab.holders(at)) >= min(hosts, 2))
        assert lab.api("GET", f"/jobs/{job}")["state"] == "running"
        lab.wait_for_copies()
