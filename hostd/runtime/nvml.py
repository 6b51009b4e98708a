"""How busy the GPUs of this host are, as the driver's own library tells it (NVML).

The library can block for long when a GPU is in trouble, so a thread of its own asks it; what others
see is its last answer. Structures and functions are those of ``nvml.h``; their names end in a
version, which keeps them as they are for ever.
"""

from __future__ import annotations

import ctypes
import threading
from collections.abc import Mapping, Sequence
from typing import Any, Final

from hostd.log import get_logger
from hostd.model import GPU, GPUUse

log = get_logger(__name__)

LIBRARY: Final = "libnvidia-ml.so.1"
EVERY_S: Final = 2.0
RETRY_S: Final = 60.0
CORE_TEMPERATURE: Final = 0
"""NVML_TEMPERATURE_GPU."""
Utilization = ctypes.c_uint * 2
"""nvmlUtilization_t: percent of time with any kernel, and with any access to memory."""
Memory = ctypes.c_ulonglong * 3
"""nvmlMemory_t: total, free and used bytes."""


class GPUMeter:
    """Asks the driver every two seconds, from when the sequence of GPUs has any."""

    def __init__(self, gpus: Sequence[GPU], library: str = LIBRARY) -> None:
        self.latest: Mapping[str, GPUUse] = {}
        """GPU to its use; those that do not answer are missing."""
        self._gpus = gpus
        self._end = threading.Event()
        self._library = library
        threading.Thread(target=self._run, name="gpu-meter", daemon=True).start()

    def close(self) -> None:
        """Let the thread end; nobody waits for it."""
        self._end.set()

    def _run(self) -> None:
        if not self._begin():
            return
        while not self._end.is_set():
            uses = {gpu.id: self._use(gpu.id) for gpu in list(self._gpus)}
            self.latest = {gpu_id: use for gpu_id, use in uses.items() if use is not None}
            self._end.wait(EVERY_S)

    def _begin(self) -> bool:
        """Wait for GPUs and a library that answers; False when the end came first."""
        told = ""
        while not self._end.is_set():
            if self._gpus:
                try:
                    self._nvml = ctypes.CDLL(self._library)
                    if not (status := self._nvml.nvmlInit_v2()):
                        return True
                    why = f"nvmlInit_v2 returned {status}"
                except OSError as error:
                    why = str(error)
                if why != told:
                    log.info("the use of GPUs is not known", why=why)
                told = why
            self._end.wait(RETRY_S if told else EVERY_S)
        return False

    def _use(self, gpu_id: str) -> GPUUse | None:
        """What a GPU does now; figures that its model does not have are 0."""
        device = ctypes.c_void_p()
        by = "UUID" if gpu_id.startswith("GPU-") else "PciBusId_v2"
        if getattr(self._nvml, f"nvmlDeviceGetHandleBy{by}")(gpu_id.encode(), ctypes.byref(device)):
            return None
        busy, memory = Utilization(), Memory()
        celsius, milliwatts = ctypes.c_uint(), ctypes.c_uint()

        def ask(name: str, *arguments: Any) -> None:
            getattr(self._nvml, name)(device, *arguments)

        ask("nvmlDeviceGetUtilizationRates", ctypes.byref(busy))
        ask("nvmlDeviceGetMemoryInfo", ctypes.byref(memory))
        ask("nvmlDeviceGetTemperature", CORE_TEMPERATURE, ctypes.byref(celsius))
        ask("nvmlDeviceGetPowerUsage", ctypes.byref(milliwatts))
        return GPUUse(
            busy_pct=busy[0],
            memory_bytes=memory[0],
            memory_used_bytes=memory[2],
            temperature_c=celsius.value,
            power_w=milliwatts.value / 1000,
        )
