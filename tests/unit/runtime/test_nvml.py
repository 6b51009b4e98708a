"""How busy GPUs are, from a library that answers as NVIDIA's does."""

from __future__ import annotations

import threading
from pathlib import Path

from hostd.model import GPU, GPUUse
from hostd.runtime.nvml import GPUMeter
from tests.cluster.lab import wait_for
from tests.fakes.nvidia_host import build_nvml

HALF = GPUUse(busy_pct=50, memory_bytes=1024, memory_used_bytes=1000, temperature_c=61)


def test_the_use_of_gpus_is_known_but_of_those_that_are_gone(tmp_path: Path) -> None:
    library = build_nvml(tmp_path)
    gpus = [GPU(id=each, model="NVIDIA H100", minor=0) for each in ("GPU-here", "GPU-gone")]
    meter = GPUMeter(gpus, str(library))
    assert wait_for("an answer", lambda: meter.latest) == {"GPU-here": HALF}
    meter.close()


def test_without_gpus_or_library_nothing_is_asked() -> None:
    threads = threading.active_count()
    gpu = GPU(id="GPU-1", model="NVIDIA H100", minor=0)
    assert GPUMeter([]).latest == GPUMeter([gpu], "libmissing.so").latest == {}
    assert threading.active_count() == threads
