"""Probes leave idle disks and automounts alone, and the doctor knows the disks below the data."""

import os
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from hostd.agent.health.idle_places import REST_AFTER_S, DiskActivity, is_automounted
from hostd.agent.health.probe import FILE, Probe
from hostd.clock import SystemClock
from hostd.config import Config
from hostd.fs.mounting import MountEntry
from hostd.model.health import Condition
from hostd.runtime.block_devices import BlockDevice
from hostd.runtime.doctor.disk_checks import check_unused_disk
from hostd.scheduler.feasible import hung_directory
from hostd.scheduler.request import ALL_DIRECTORIES
from tests.cluster.lab import wait_for


@pytest.fixture
def volume(tmp_path):
    """A logical volume on a partition of a hard disk, in a sysfs at ``tmp_path``."""
    files = {
        "sda/dev": "8:0",
        "sda/device/model": "disk",
        "sda/queue/rotational": "1",
        "sda/queue/scheduler": "none [mq-deadline] bfq",
        "sda/sda1/partition": "1",
        "dm-0/inflight": "       0        0",
        "fs/cgroup/io.cost.qos": "8:0 enable=0 ctrl=auto",
    }
    links = {"dev/block/253:0": "dm-0", "dm-0/slaves/sda1": "sda/sda1"}
    for name in (*files, *links):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (tmp_path / name).write_text(f"{text}\n")
    for name, target in links.items():
        (tmp_path / name).symlink_to(tmp_path / target)
    return BlockDevice(os.makedev(253, 0), tmp_path)


def idle_activity(device):
    directory = SimpleNamespace(writes=1, calls=SimpleNamespace(is_silent=False))
    clock = SimpleNamespace(monotonic_us=lambda: 0)
    activity = DiskActivity(directory, device, clock)
    clock.monotonic_us = lambda: REST_AFTER_S * 1e6
    return activity, directory


def mount(path, fstype):
    return MountEntry(path=Path(path), fstype=fstype, source="", device="", options="rw")


def test_hard_disk_rests_until_it_is_written(volume):
    activity, directory = idle_activity(volume)
    assert activity.may_rest()
    directory.writes += 1
    assert not activity.may_rest()


@pytest.mark.parametrize(
    ("name", "text"), [("dm-0/inflight", "0 3"), ("sda/queue/rotational", "0")]
)
def test_stalled_disk_and_ssd_do_not_rest(volume, tmp_path, name, text):
    (tmp_path / name).write_text(text)
    assert not idle_activity(volume)[0].may_rest()


def test_resting_probe_writes_nothing(tmp_path):
    was_written = []

    def may_rest():
        was_written.append((tmp_path / FILE).exists())
        return len(was_written) < 2

    probe = Probe("added_disk", tmp_path, SystemClock(), may_rest=may_rest)
    probe.start()
    wait_for("the first probe", lambda: probe.good_probes)
    probe.stop()
    assert was_written[:2] == [False, False]


def test_only_paths_below_autofs_are_automounted():
    mounts = [mount("/home", "autofs"), mount("/home/ada", "nfs4"), mount("/data", "nfs4")]
    assert is_automounted(Path("/home/ada/data"), mounts)
    assert not is_automounted(Path("/data"), mounts)


@pytest.mark.parametrize(
    ("path", "is_inner", "waits"),
    [("/data", False, True), ("/home/bob/drive", True, False), ("/home/ada", True, True)],
)
def test_slurm_job_waits_for_listed_directories_and_for_its_own(path, is_inner, waits):
    condition = Condition(part="host_directory", path=path, since_us=0, is_inner_mount=is_inner)
    job = SimpleNamespace(directories=(*ALL_DIRECTORIES, "/home/ada/project"))
    assert bool(hung_directory(job, SimpleNamespace(conditions=[condition]))) == waits


@pytest.mark.parametrize(
    ("name", "text"),
    [("sda/queue/scheduler", "none [bfq]"), ("fs/cgroup/io.cost.qos", "8:0 enable=1 ctrl=auto")],
)
def test_weights_need_bfq_or_iocost(volume, tmp_path, name, text):
    assert volume.disks_that_ignore_weights() == ["sda"]
    (tmp_path / name).write_text(text)
    assert volume.disks_that_ignore_weights() == []


@pytest.mark.root
def test_doctor_names_a_large_empty_disk_beside_the_systems(tmp_path):
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1000T", "large", tmp_path], check=True)
    try:
        mounts = [mount(tmp_path, "xfs")]
        found = check_unused_disk(Config(data_dir=Path("/absent/hostd")), mounts)
        assert found.status == "warn"
        assert f"{tmp_path}/hostd" in found.fix
        assert check_unused_disk(Config(data_dir=tmp_path / "hostd"), mounts).status == "ok"
    finally:
        subprocess.run(["umount", tmp_path], check=True)
