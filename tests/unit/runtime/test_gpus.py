"""GPUs of a host: what is found in the driver's files, and that each has one holder."""

from __future__ import annotations

import os
import re
import shutil
import threading
from pathlib import Path

import pytest

from hostd.errors import ResourceExhaustedError
from hostd.runtime.gpu.gpus import HostGPUs, check_gpus, find_gpus
from tests.fakes.nvidia_host import (
    LIBRARIES,
    VERSION,
    add_devices,
    add_driver_library,
    add_gpus,
    gpu_uuid,
)


def test_gpus_are_found_in_the_order_of_their_nodes(tmp_path: Path) -> None:
    add_gpus(tmp_path, ["NVIDIA H100 80GB HBM3", "Tesla T4"])
    found = [(gpu.minor, gpu.model, gpu.id) for gpu in find_gpus(tmp_path).values()]
    assert found == [(0, "NVIDIA H100 80GB HBM3", gpu_uuid(0)), (1, "Tesla T4", gpu_uuid(1))]


ADDRESS = "0000:01:00.0"
UNKNOWN = "GPU-????????-????-????-????"


def show_uuid(root: Path, uuid: str) -> None:
    file = root / "proc/driver/nvidia/gpus" / ADDRESS / "information"
    file.write_text(re.sub(r"GPU-\S+", uuid, file.read_text()))


def ids(gpus: HostGPUs) -> list[str]:
    return [gpu.id for gpu in gpus.devices]


@pytest.mark.parametrize(
    ("first", "later", "expected"),
    [
        (UNKNOWN, "GPU-1", [ADDRESS, ADDRESS]),
        ("GPU-1", UNKNOWN, ["GPU-1", "GPU-1"]),
        ("GPU-1", "GPU-22", ["GPU-1", "GPU-22"]),
    ],
)
def test_a_gpu_keeps_its_id_whether_it_shows_its_uuid_or_not(tmp_path, first, later, expected):
    add_gpus(tmp_path, ["Tesla T4"])
    show_uuid(tmp_path, first)
    gpus = HostGPUs(tmp_path, ids_file=tmp_path / "ids.json")
    assert ids(gpus) == expected[:1]
    show_uuid(tmp_path, later)
    assert ids(HostGPUs(tmp_path, ids_file=tmp_path / "ids.json")) == expected[1:]
    gpus.look()
    assert ids(gpus) == expected[1:]


def test_a_gpu_is_opened_to_learn_its_uuid(tmp_path):
    add_gpus(tmp_path, ["Tesla T4"])
    file = tmp_path / "proc/driver/nvidia/gpus" / ADDRESS / "information"
    known = file.read_text()
    show_uuid(tmp_path, UNKNOWN)
    unknown = file.read_text()
    (tmp_path / "dev").mkdir()
    file.unlink()
    for pipe in (file, tmp_path / "dev/nvidia0"):
        os.mkfifo(pipe)

    def driver():
        file.write_text(unknown)
        with (tmp_path / "dev/nvidia0").open("w"):
            file.write_text(known)

    threading.Thread(target=driver, daemon=True).start()
    assert ids(HostGPUs(tmp_path)) == [gpu_uuid(0)]


def test_a_gpu_that_an_adopted_container_has_by_its_address_keeps_that_id(tmp_path):
    add_gpus(tmp_path, ["Tesla T4", "Tesla T4"])
    assert ids(HostGPUs(tmp_path, held=[ADDRESS])) == [ADDRESS, gpu_uuid(1)]


def test_gpus_come_and_go_with_their_driver(tmp_path):
    gpus = HostGPUs(tmp_path)
    devices = gpus.devices
    add_gpus(tmp_path, ["Tesla T4"])
    gpus.look()
    assert [gpu.id for gpu in devices] == [gpu_uuid(0)]
    shutil.rmtree(tmp_path / "proc")
    gpus.look()
    assert devices == []


def test_doctor_says_what_a_host_with_gpus_lacks(tmp_path: Path) -> None:
    assert check_gpus(tmp_path).status == "info"
    device = tmp_path / "sys/bus/pci/devices/0000:01:00.0"
    device.mkdir(parents=True)
    (device / "vendor").write_text("0x10de\n")
    (device / "class").write_text("0x030200\n")
    assert "driver is not loaded" in check_gpus(tmp_path).found
    add_gpus(tmp_path, ["Tesla T4"])
    add_driver_library(tmp_path)
    check = check_gpus(tmp_path)
    assert (check.status, check.found) == ("warn", "Tesla T4")
    assert "/dev/nvidia0" in check.why
    assert "modprobe" in check.fix
    add_devices(tmp_path)
    assert check_gpus(tmp_path).status == "ok", "the daemon makes the nodes"
    (tmp_path / "proc/driver/nvidia/version").write_text(VERSION.format("550.54.15"))
    check = check_gpus(tmp_path)
    assert "is 550.54.15, its libcuda is 570.10" in check.why
    assert "reboot" in check.fix


@pytest.fixture
def whole(tmp_path):
    """A host whose driver works. Its nodes exist already, so that no test needs root."""
    add_gpus(tmp_path, ["Tesla T4"] * 2)
    add_driver_library(tmp_path, "570.10")
    (tmp_path / "proc/driver/nvidia/version").write_text(VERSION.format("570.10"))
    (tmp_path / "dev").mkdir()
    for name in ("nvidia0", "nvidia1", "nvidiactl", "nvidia-uvm"):
        (tmp_path / "dev" / name).symlink_to("/dev/null")
    return HostGPUs(tmp_path)


def test_gpus_are_out_of_use_through_an_upgrade_until_the_new_module_is_loaded(whole, tmp_path):
    def outages():
        whole.look()
        return [(each.reason, each.fix, each.has_failed) for each in whole.outages.values()]

    assert outages() == []
    for old in (tmp_path / LIBRARIES).iterdir():
        old.unlink()
    assert ["libcuda.so.1" in reason for reason, *_ in outages()] == [True] * 2
    add_driver_library(tmp_path, "570.20")
    reason = "the NVIDIA module of this host is 570.10, its libcuda is 570.20"
    fix = "the driver was upgraded while it was loaded: reboot the host"
    assert outages() == [(reason, fix, False)] * 2
    (tmp_path / "proc/driver/nvidia/version").write_text(VERSION.format("570.20"))
    assert outages() == []
    (tmp_path / "dev/nvidia-uvm").unlink()
    assert ["modprobe" in fix for _, fix, _ in outages()] == [True] * 2


def test_a_start_that_is_first_to_meet_an_upgrade_takes_the_gpus_out_of_use(whole, tmp_path):
    (tmp_path / "proc/driver/nvidia/version").write_text(VERSION.format("570.09"))
    with pytest.raises(ResourceExhaustedError, match="out of use: the NVIDIA module") as refusal:
        whole.equip(None, [gpu_uuid(1)])
    assert (refusal.value.fields, len(whole.outages)) == ({"gpu_id": gpu_uuid(1)}, 2)


def test_the_doctor_says_why_wsl2_has_no_gpu(tmp_path):
    (tmp_path / "dev").mkdir()
    (tmp_path / "dev/dxg").touch()
    assert "WSL2" in check_gpus(tmp_path).found
