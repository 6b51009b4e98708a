"""Lowers vLLM's share of a GPU whose memory others use too. It runs in the engine's container.

vLLM asks for a fixed part of a GPU's whole memory, and refuses to start if less is free. The whole
memory of a GPU such as the GB10 is that of the machine, so there it would leave the system nothing.
"""

from __future__ import annotations

import contextlib
import ctypes
import math
import os
import struct
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

OPTION = "--gpu-memory-utilization"
DEFAULT_PERCENT = 92
SPARE_BYTES = 1 << 30
"""vLLM's own CUDA context takes a part of this before its check, and a desktop grows."""
IDLE_BYTES = 64 << 20
ENGINE_BYTES = 3 << 30
"""Where the GPU uses the machine's memory, vLLM's own processes need so much of that besides."""
MACHINE_SHARE = 0.85
"""This stays below what all containers may take together."""
NOT_SUPPORTED = 3
MEMINFO = "/proc/meminfo"
LIMIT_FILES = ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes")
NVML = "libnvidia-ml.so.1"
_MEMORY = struct.Struct("IQQQQ")
"""This is nvmlMemory_v2_t: its version, and the total, reserved, free and used bytes."""


class Memory(NamedTuple):
    """The memory of a GPU, without what its driver reserves."""

    free_bytes: int
    used_bytes: int


def share_options(command: Sequence[str], gpus: Sequence[Memory]) -> list[str]:
    """Return the options with which vLLM fits, unless it does anyway or the person has chosen."""
    if any(each.replace("_", "-").startswith(("--gpu-mem", "--config=")) for each in command):
        return []
    percents = [
        math.floor(100 * (each.free_bytes - SPARE_BYTES) / (each.free_bytes + each.used_bytes))
        for each in gpus
        if each.used_bytes > IDLE_BYTES
    ]
    percent = min(percents, default=DEFAULT_PERCENT)
    if "--config" in command or not 0 < percent < DEFAULT_PERCENT:
        return []
    return [OPTION, str(percent / 100)]


def read_memory() -> list[Memory]:
    """Return the memory of those of this container's GPUs for which it can be found."""
    try:
        nvml = ctypes.CDLL(NVML)
        get_memory = nvml.nvmlDeviceGetMemoryInfo_v2
    except (OSError, AttributeError):
        return []
    if nvml.nvmlInitWithFlags(0):
        return []
    found = []
    for uuid in os.environ.get("NVIDIA_VISIBLE_DEVICES", "").split(","):
        device = ctypes.c_void_p()
        answer = ctypes.create_string_buffer(_MEMORY.pack(_MEMORY.size | 2 << 24, 0, 0, 0, 0))
        status = nvml.nvmlDeviceGetHandleByUUID(uuid.encode(), ctypes.byref(device))
        status = status or get_memory(device, answer)
        if status == NOT_SUPPORTED:
            found.append(_of_machine())
        elif not status:
            found.append(Memory(*_MEMORY.unpack_from(answer.raw)[3:]))
    return found


def _of_machine() -> Memory:
    """Return the machine's memory, of which only the part that this container may take is free."""
    rows = (line.split() for line in Path(MEMINFO).read_text().splitlines())
    sizes = {row[0]: int(row[1]) << 10 for row in rows}
    total = sizes["MemTotal:"]
    free = sizes["MemAvailable:"] - int((1 - MACHINE_SHARE) * total)
    for path in LIMIT_FILES:
        with contextlib.suppress(OSError, ValueError):  # Without a limit, it says "max".
            free = min(free, int(Path(path).read_text()))
    # An engine's --memory is a request, which sets no limit. Others may have the rest of the GPU.
    if requested_mib := os.environ.get("HOSTD_GPU_MEMORY_MIB"):
        free = min(free, int(requested_mib) << 20)
    # A share that is too small makes vLLM say so. Without any, it would take its default.
    free = max(free - ENGINE_BYTES, SPARE_BYTES + total // 50)
    return Memory(free, total - free)
