"""How busy GPUs are, from a library that answers as NVIDIA's does."""

from __future__ import annotations

import threading
from pathlib import Path

from hostd.model import GPU, GPUUse
from hostd.runtime.nvml import GPUMeter
from tests.cluster.lab import wait_for
from tests.fakes.nvidia_host import build_nvml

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


def test_without_gpus_or_library_nothing_is_known_and_no_thread_stays() -> None:
    threads = set(threading.enumerate())
    gpu = GPU(id="GPU-1", model="NVIDIA H100", minor=0)
    for meter in (GPUMeter([]), GPUMeter([gpu], "libmissing.so")):
        meter.close()
        assert meter.latest == {}
    wait_for("their end", lambda: set(threading.enumerate()) <= threads)
