"""What the meter reads, through the real probe and nvidia-ml-py, from a library like NVIDIA's."""

from __future__ import annotations

import threading

import psutil
import pytest

from hostd.model import GPU, GPUUse
from hostd.runtime.gpu import nvml
from hostd.runtime.gpu.nvml import GPUMeter, Reading
from tests.cluster.lab import wait_for
from tests.fakes.nvidia_host import build_nvml, set_gpu

HALF = GPUUse(busy_pct=50, memory_bytes=80 << 30, memory_used_bytes=32 << 30, temperature_c=61)


def gpu(gpu_id):
    return GPU(id=gpu_id, model="NVIDIA H100", minor=0)


def probes():
    return [each for each in psutil.Process().children() if str(nvml.PROBE) in each.cmdline()]


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Starts a meter on a list of GPUs. Neither its thread nor its probe may outlast it."""
    build_nvml(tmp_path)
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path))
    monkeypatch.setattr(nvml, "EVERY_S", 0.01)
    monkeypatch.setattr(nvml, "RETRY_S", 0.05)
    meters, threads = [], set(threading.enumerate())
    yield lambda gpus: meters.append(GPUMeter(gpus)) or meters[-1]
    for each in meters:
        each.close()
    wait_for("its end", lambda: set(threading.enumerate()) <= threads)
    assert probes() == []


@pytest.fixture
def read(start):
    def first_readings(*ids):
        meter = start([gpu(each) for each in ids])
        return list(wait_for("an answer", lambda: meter.readings).values())

    return first_readings


def test_the_use_of_gpus_is_known_but_of_those_that_are_gone(start):
    meter = start([gpu("GPU-here"), gpu("GPU-gone")])
    assert wait_for("an answer", lambda: meter.latest) == {"GPU-here": HALF}


def test_gpus_that_come_later_are_asked_also_by_their_address(start):
    meter = start(gpus := [])
    for address in ("0000:01:00.0", "0000:02:00.0"):
        gpus.append(gpu(address))
        wait_for("an answer", lambda: meter.latest == {each.id: HALF for each in gpus})


def test_processes_errors_and_failures_are_read(tmp_path, start):
    many = [(pid, 1, 0) for pid in range(10, 400)]
    set_gpu(tmp_path, "GPU-a", compute=[(1, 5_000, 70), *many], graphics=[(2, 9, 0)], ecc=3)
    set_gpu(tmp_path, "GPU-lost", status=15)
    set_gpu(tmp_path, "GPU-alone", mode=3)
    (tmp_path / "xids").write_text("GPU-alone 13\nGPU-a 79\n")
    meter = start([gpu(f"GPU-{each}") for each in ("a", "lost", "alone", "gone")])
    wait_for("the events", lambda: list(meter.xids) == [("GPU-alone", 13), ("GPU-a", 79)])
    first, lost, alone, gone = meter.readings.values()
    assert (first.memory[1], first.memory[2], len(first.computing)) == (5_000 << 20, 9 << 20, 391)
    assert (first.busy, first.ecc_errors, first.shareable_mib) == ({1: 70}, 3, 79 * 1_024)
    assert first.drawing == {2}
    assert lost == Reading(failure="it has fallen off the bus")
    assert (alone.shareable_mib, alone.trouble, alone.ecc_errors) == (0, "", 0)
    assert "cannot open it" in gone.trouble


def test_processes_are_read_from_an_early_driver_of_series_535(tmp_path, read):
    set_gpu(tmp_path, "library", wide=1)
    set_gpu(tmp_path, "GPU-a", compute=[(1, 10, 0), (2, 20, 0)], graphics=[(3, 30, 0), (4, 40, 0)])
    assert read("GPU-a")[0].memory == {pid: 10 * pid << 20 for pid in (1, 2, 3, 4)}


def test_a_gpu_in_mig_mode_cannot_be_used(tmp_path, read):
    set_gpu(tmp_path, "GPU-split", mig=1)
    set_gpu(tmp_path, "GPU-whole", mig=0)
    split, whole, older = read("GPU-split", "GPU-whole", "GPU-older")
    assert ("MIG mode" in split.trouble, whole.trouble, older.trouble) == (True, "", "")


def test_the_drivers_recovery_action_is_followed(tmp_path, read):
    for action in (0, 1, 2, 4):
        set_gpu(tmp_path, f"GPU-{action}", recovery=action)
    found = read("GPU-older", "GPU-0", "GPU-1", "GPU-2", "GPU-4")
    assert [(each.has_recovery_action, each.failure, bool(each.trouble)) for each in found] == [
        (False, "", False),
        (True, "", False),
        (True, "it needs a reset", False),
        (True, "its host needs a reboot", False),
        (True, "", True),
    ]


def test_nvlink_is_closer_than_any_pcie_and_a_switch_closer_than_a_processor(tmp_path, read):
    set_gpu(tmp_path, "GPU-a", nvlink=1, switch=1, socket=1)
    set_gpu(tmp_path, "GPU-nvlink", nvlink=1)
    set_gpu(tmp_path, "GPU-switch", switch=1, socket=1)
    set_gpu(tmp_path, "GPU-socket", socket=1)
    first, *_ = read("GPU-a", "GPU-nvlink", "GPU-switch", "GPU-socket", "GPU-far", "GPU-gone")
    assert first.distances == {"GPU-nvlink": 6, "GPU-switch": 11, "GPU-socket": 14, "GPU-far": 15}


@pytest.mark.parametrize(
    ("fault", "trouble", "fix"),
    [
        ({"status": 18}, "different versions", "reboot"),
        ({"status": 999}, "NVML error 999", "dmesg"),
        ({"crash": 1}, "does not answer", "dmesg"),
    ],
)
def test_a_library_that_fails_keeps_gpus_out_of_use_until_it_works(
    tmp_path, start, fault, trouble, fix
):
    set_gpu(tmp_path, "library", **fault)
    meter = start([gpu("GPU-a")])
    reading = wait_for("an answer", lambda: meter.readings)["GPU-a"]
    assert (trouble in reading.trouble, fix in reading.fix) == (True, True), reading
    set_gpu(tmp_path, "library")
    wait_for("a reading", lambda: meter.latest == {"GPU-a": HALF})


def test_a_probe_that_hangs_is_replaced(start, monkeypatch):
    monkeypatch.setattr(nvml, "ANSWER_TIMEOUT_S", 1)
    meter = start([gpu("GPU-a")])
    wait_for("an answer", lambda: meter.latest)
    (first,) = wait_for("its probe", probes)
    first.suspend()
    wait_for("another one", lambda: not first.is_running() and meter.latest)


def test_no_process_keeps_the_driver_open_while_the_meter_is_paused(start):
    meter = start([gpu("GPU-a")])
    wait_for("an answer", lambda: meter.latest)
    meter.is_paused = True
    wait_for("the pause", lambda: not meter.readings)
    assert probes() == []
    meter.is_paused = False
    wait_for("a new answer", lambda: meter.latest)


def test_without_the_library_nothing_is_known_and_gpus_stay_in_use(tmp_path, read):
    (tmp_path / "libnvidia-ml.so.1").write_bytes(b"")
    assert read("GPU-a") == [Reading()]
