"""How busy GPUs are, from a library that answers as NVIDIA's does."""

from __future__ import annotations

import threading
from pathlib import Path

from hostd.model import GPU, GPUUse
from hostd.runtime.nvml import GPUMeter, Reading
from tests.cluster.lab import wait_for
from tests.fakes.nvidia_host import build_nvml, set_gpu

HALF = GPUUse(busy_pct=50, memory_bytes=80 << 30, memory_used_bytes=32 << 30, temperature_c=61)


def test_the_use_of_gpus_is_known_but_of_those_that_are_gone(tmp_path: Path) -> None:
    library = build_nvml(tmp_path)
    gpus = [GPU(id=each, model="NVIDIA H100", minor=0) for each in ("GPU-here", "GPU-gone")]
    meter = GPUMeter(gpus, str(library))
    assert wait_for("an answer", lambda: meter.latest) == {"GPU-here": HALF}
    meter.close()


def test_a_gpu_that_comes_later_is_asked_also_by_its_address(tmp_path: Path) -> None:
    gpus = []
    meter = GPUMeter(gpus, str(build_nvml(tmp_path)))
    gpus.append(GPU(id="0000:01:00.0", model="NVIDIA H100", minor=0))
    assert wait_for("an answer", lambda: meter.latest) == {"0000:01:00.0": HALF}
    meter.close()


def test_processes_errors_and_failures_are_read(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("hostd.runtime.nvml.EVERY_S", 0.01)
    many = [(pid, 1, 0) for pid in range(10, 400)]
    set_gpu(tmp_path, "GPU-a", compute=[(1, 5_000, 70), *many], graphics=[(2, 9, 0)], ecc=3)
    set_gpu(tmp_path, "GPU-lost", status=15)
    set_gpu(tmp_path, "GPU-alone", mode=3)
    (tmp_path / "xids").write_text("GPU-alone 13\nGPU-a 79\n")
    gpus = [GPU(id=f"GPU-{each}", model="H100", minor=0) for each in ("a", "lost", "alone", "gone")]
    meter = GPUMeter(gpus, str(build_nvml(tmp_path)))
    wait_for("the events", lambda: list(meter.xids) == [("GPU-alone", 13), ("GPU-a", 79)])
    meter.close()
    first, lost, alone, gone = meter.readings.values()
    assert (first.memory[1], first.memory[2], len(first.computing)) == (5_000 << 20, 9 << 20, 391)
    assert (first.busy, first.ecc_errors, first.shareable_mib) == ({1: 70}, 3, 79 * 1_024)
    assert lost == Reading(failure="it has fallen off the bus")
    assert (alone.shareable_mib, alone.trouble, alone.ecc_errors) == (0, "", 0)
    assert "cannot open it" in gone.trouble


def test_without_gpus_or_library_nothing_is_known_and_no_thread_stays() -> None:
    threads = set(threading.enumerate())
    gpu = GPU(id="GPU-1", model="NVIDIA H100", minor=0)
    for meter in (GPUMeter([]), GPUMeter([gpu], "libmissing.so")):
        meter.close()
        assert meter.latest == {}
    wait_for("their end", lambda: set(threading.enumerate()) <= threads)
