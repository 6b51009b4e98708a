"""Memory that other programs hold, or that is kept for a desktop, is promised to no work."""

from types import SimpleNamespace

import psutil
import pytest

from hostd.config import RuntimeConfig
from hostd.errors import ConfigError
from hostd.peer.reports import HostReport
from hostd.runtime import host_share
from hostd.scheduler.monitor import without_taken
from tests.fakes.unlike_hosts import UnlikeHosts, host

MIB = 2**20
GIB = 2**30


def test_neither_containers_nor_the_cache_of_zfs_count_as_other_programs(tmp_path, monkeypatch):
    memory = SimpleNamespace(total=100 * GIB, available=10 * GIB)
    monkeypatch.setattr(psutil, "virtual_memory", lambda: memory)
    monkeypatch.setattr(host_share, "ARC_STATISTICS", tmp_path / "arcstats")
    assert host_share.outside_bytes(20 * GIB) == 70 * GIB
    head = "9 1 0x01 147 39984 1 2\nname type data"
    (tmp_path / "arcstats").write_text(f"{head}\nc_min 4 {3 * GIB}\nsize 4 {50 * GIB}\n")
    assert host_share.outside_bytes(20 * GIB) == 23 * GIB


def test_work_waits_for_the_memory_that_other_programs_hold():
    machine = host("a")
    most_mib = machine.capacity.memory_mib
    total = round(most_mib * MIB / 0.9)
    lab = UnlikeHosts(machine)

    def others_hold(share):
        report = HostReport(1, 0, total, 0, 0, 0, outside_memory_bytes=int(total * share))
        lab.allocator.set_host(without_taken(machine, report))
        lab.settle()

    others_hold(0.5)
    lab.submit("large", memory_mib=most_mib * 6 // 10)
    lab.submit("small", memory_mib=most_mib * 4 // 10)
    assert lab.waiting == ["large"]
    assert "programs outside hostd hold" in lab.reason("large")
    others_hold(0.09)
    assert lab.waiting == []


@pytest.mark.parametrize("setting", ["desktop_cpu", "desktop_memory_mib"])
def test_a_desktop_cannot_take_the_whole_machine(setting):
    with pytest.raises(ConfigError, match=setting):
        host_share.check_desktop(RuntimeConfig(**{setting: 2**29}))


def test_the_memory_of_a_gh200s_gpu_is_not_the_hosts(tmp_path, monkeypatch):
    memory = SimpleNamespace(total=576 * GIB, available=500 * GIB)
    monkeypatch.setattr(psutil, "virtual_memory", lambda: memory)
    for number, cores, total, free in ((0, "0-71", 480, 410), (1, "", 96, 90)):
        node = tmp_path / f"sys/devices/system/node/node{number}"
        node.mkdir(parents=True)
        (node / "cpulist").write_text(f"{cores}\n")
        lines = f"Node {number} MemTotal: {total << 20} kB\nNode {number} MemFree: {free << 20} kB"
        (node / "meminfo").write_text(lines)
    assert host_share.host_memory(tmp_path).total == 576 * GIB  # Such a node may be plain memory.
    gpu = tmp_path / "proc/driver/nvidia/gpus/0009:01:00.0"
    gpu.mkdir(parents=True)
    (gpu / "numa_status").touch()
    assert host_share.host_memory(tmp_path) == (480 * GIB, 410 * GIB)
