"""Measures a host's memory, without the GPU memory that Linux counts as the host's.

On a GH200 or GB200, the driver adds each GPU's memory to the system as NUMA nodes without cores.
"""

from __future__ import annotations

import contextlib
import re
from pathlib import Path
from typing import NamedTuple

import psutil


class HostMemory(NamedTuple):
    """The host's own memory, in bytes."""

    total: int
    available: int


def host_memory(root: Path = Path("/")) -> HostMemory:
    """Return the memory of this machine without that of its GPUs."""
    memory = psutil.virtual_memory()
    total, available = _of_gpus(root)
    return HostMemory(memory.total - total, max(memory.available - available, 0))


def _of_gpus(root: Path) -> tuple[int, int]:
    """Return the size of such nodes, and how much of it is free or a cache of files."""
    total_kib = available_kib = 0
    # Only such GPUs have this file. Reading it would wait for a GPU that hangs.
    if not any(root.glob("proc/driver/nvidia/gpus/*/numa_status")):
        return 0, 0
    for node in root.glob("sys/devices/system/node/node[0-9]*"):
        with contextlib.suppress(OSError):  # The driver may just be taking a node offline.
            if (node / "cpulist").read_text().strip():
                continue
            for name, kib in re.findall(r"(\S+): +(\d+) kB", (node / "meminfo").read_text()):
                if name == "MemTotal":
                    total_kib += int(kib)
                elif name in ("MemFree", "Active(file)", "Inactive(file)"):
                    available_kib += int(kib)
    return total_kib << 10, available_kib << 10
