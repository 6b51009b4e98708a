"""What every benchmark shares: a daemon of its own, medians, and one JSON document as output."""

from __future__ import annotations

import asyncio
import json
import mmap
import os
import platform
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psutil

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from hostd.linux.kernel import SWITCH_VARIABLE
from hostd.log import configure
from tests.cluster.lab import give_base_image
from tests.daemon_process import CACHE, DaemonProcess, shared_data_dir

configure("warning")  # Parts of hostd that run in this process would log among the figures.
CACHE.mkdir(parents=True, exist_ok=True)  # Benchmarks make their temporary directories in it.


def summary(seconds: Sequence[float], *, unit: str = "ms") -> dict[str, float]:
    """Median, p99, least and number of some durations."""
    scale = {"s": 1, "ms": 1e3, "us": 1e6}[unit]
    ordered = sorted(seconds)
    p99 = ordered[min(len(ordered) - 1, int(len(ordered) * 0.99))]
    return {
        f"median_{unit}": round(statistics.median(ordered) * scale, 3),
        f"p99_{unit}": round(p99 * scale, 3),
        f"min_{unit}": round(ordered[0] * scale, 3),
        "n": len(ordered),
    }


def timed(work: Callable[[], Any]) -> float:
    """Seconds that the work took."""
    begin = time.perf_counter()
    work()
    return time.perf_counter() - begin


def touch_memory(size: int) -> None:
    """Use so many bytes once, and free them.

    A virtual machine may give free memory back to its host. The next use then costs 1.5 to 2 s a
    gigabyte, and whoever happens to fill the page cache first would pay for it.
    """
    size = min(size, psutil.virtual_memory().free * 3 // 4)
    with mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS) as memory:
        memory.madvise(mmap.MADV_HUGEPAGE)
        for offset in range(0, size, mmap.PAGESIZE):
            memory[offset] = 1


def ratio(value: float, baseline: float) -> float:
    """How many times the baseline."""
    return round(value / baseline, 3) if baseline else float("nan")


@contextmanager
def daemon(data_dir: Path | None = None, /, **settings: Any) -> Iterator[DaemonProcess]:
    """Run a daemon for this process's SDK, by default on the data that keeps images between runs."""
    with DaemonProcess(data_dir or shared_data_dir(), **settings) as process:
        before = os.environ.get("HOSTD_SOCKET")
        os.environ["HOSTD_SOCKET"] = str(process.socket)
        try:
            yield process
        finally:
            os.environ.pop("HOSTD_SOCKET")
            if before is not None:
                os.environ["HOSTD_SOCKET"] = before


@contextmanager
def new_daemon(**settings: Any) -> Iterator[DaemonProcess]:
    """Run a daemon that has only the base image, and delete its data afterwards.

    Use it to store much data. In the shared directory, the daemons of all later benchmarks would
    check those blobs in the background.
    """
    with tempfile.TemporaryDirectory(dir=CACHE) as data_dir:
        asyncio.run(give_base_image(Path(data_dir)))
        with daemon(Path(data_dir), **settings) as process:
            yield process


def report(name: str, figures: dict[str, Any]) -> None:
    """Print the result as one JSON document."""
    machine = {
        "cpus": os.cpu_count(),
        "kernel": platform.release(),
        "kernel_used_as": os.environ[SWITCH_VARIABLE],
        "python": platform.python_version(),
    }
    print(json.dumps({"benchmark": name, **figures, "machine": machine}, indent=2))
