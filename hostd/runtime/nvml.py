"""How busy and how healthy the GPUs of this host are, and who uses them, as NVML tells it.

That library of the driver can block for long when a GPU is in trouble, so a thread of its own asks
it; what others see is its last answer. Structures and functions are those of ``nvml.h``; their
names end in a version, which keeps them as they are for ever.
"""

from __future__ import annotations

import ctypes
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final

from hostd.log import get_logger
from hostd.model import GPU, GPUUse

log = get_logger(__name__)

LIBRARY: Final = "libnvidia-ml.so.1"
EVERY_S: Final = 2.0
RETRY_S: Final = 60.0
FIRST_ANSWER_S: Final = 10.0
"""A daemon that starts waits so long for it."""
CORE_TEMPERATURE: Final = 0
"""NVML_TEMPERATURE_GPU."""
Utilization = ctypes.c_uint * 2
"""nvmlUtilization_t: percent of time with any kernel, and with any access to memory."""
Memory = ctypes.c_ulonglong * 3
"""nvmlMemory_t: total, free and used bytes."""
NOT_SUPPORTED, NO_PERMISSION, INSUFFICIENT_SIZE, FUNCTION_NOT_FOUND = 3, 4, 7, 13
FAILURES: Final = {15: "it has fallen off the bus", 16: "it needs a reset"}
"""NVML_ERROR_GPU_IS_LOST and NVML_ERROR_RESET_REQUIRED."""
UNCORRECTED, VOLATILE = 1, 0
"""Of ECC errors; volatile ones are counted since the driver was loaded."""
MODE_DEFAULT, MODE_PROHIBITED = 0, 2
XID_EVENT: Final = 8
"""nvmlEventTypeXidCriticalError."""
NOT_AVAILABLE: Final = 2**64 - 1
ENTRIES, ENTRIES_MAX, EVENTS_MAX = 256, 65_536, 1_000
_UINT, _ULONG = ctypes.c_uint, ctypes.c_ulonglong


class MemoryV2(ctypes.Structure):
    """nvmlMemory_v2_t, whose version is its size and its number."""

    _fields_: ClassVar[Any] = (
        ("version", _UINT),
        ("total", _ULONG),
        ("reserved", _ULONG),
        ("rest", _ULONG * 2),
    )


class ProcessInfo(ctypes.Structure):
    """nvmlProcessInfo_t."""

    _fields_: ClassVar[Any] = (("pid", _UINT), ("memory", _ULONG), ("instances", _UINT * 2))


class ProcessSample(ctypes.Structure):
    """nvmlProcessUtilizationSample_t: percent of the cores, memory, encoder and decoder."""

    _fields_: ClassVar[Any] = (("pid", _UINT), ("at_us", _ULONG), ("percent", _UINT * 4))


class EventData(ctypes.Structure):
    """nvmlEventData_t."""

    _fields_: ClassVar[Any] = (
        ("device", ctypes.c_void_p),
        ("type", _ULONG),
        ("xid", _ULONG),
        ("instances", _UINT * 2),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """What the driver says of one GPU."""

    use: GPUUse | None = None
    failure: str = ""
    trouble: str = ""
    """Why nobody can use it at present."""
    ecc_errors: int | None = None
    """That could not be corrected."""
    shareable_mib: int | None = None
    """0: it takes one process only, or does not tell what each takes."""
    memory: Mapping[int, int] = field(default_factory=dict)
    """The bytes of each process."""
    computing: frozenset[int] = frozenset()
    """Those of them that do more than draw."""
    busy: Mapping[int, int] = field(default_factory=dict)
    """The percent of each process that has done anything since the last reading."""


class GPUMeter:
    """Asks the driver every two seconds, from when the sequence of GPUs has any."""

    def __init__(
        self,
        gpus: Sequence[GPU],
        library: str = LIBRARY,
        address_of: Callable[[str], str] = lambda gpu_id: gpu_id,
    ) -> None:
        self.readings: Mapping[str, Reading] = {}
        self.xids: deque[tuple[str, int]] = deque(maxlen=EVENTS_MAX)
        """Errors that the driver has reported, each with its GPU; the reader takes them out."""
        self.asking_since_s: float | None = None
        """On the monotonic clock; None: no answer is awaited."""
        self.has_tried = threading.Event()
        """The GPUs that were there at first have been read, or cannot be."""
        self._gpus = gpus
        self._address_of = address_of
        self._end = threading.Event()
        self._library = library
        self._devices: dict[str, ctypes.c_void_p] = {}
        self._events = ctypes.c_void_p()
        self._sampled_us: dict[str, int] = {}
        threading.Thread(target=self._run, name="gpu-meter", daemon=True).start()

    @property
    def latest(self) -> Mapping[str, GPUUse]:
        """GPU to its use; those that do not answer are missing."""
        return {key: each.use for key, each in self.readings.items() if each.use is not None}

    def close(self) -> None:
        """Let the thread end; nobody waits for it."""
        self._end.set()

    def _run(self) -> None:
        if not self._begin():
            return
        self._call("nvmlEventSetCreate", ctypes.byref(self._events))
        while not self._end.is_set():
            self.asking_since_s = time.monotonic()
            self._take_xids()
            self.readings = {gpu.id: self._read(gpu.id) for gpu in list(self._gpus)}
            self.asking_since_s = None
            self.has_tried.set()
            self._end.wait(EVERY_S)

    def _begin(self) -> bool:
        """Wait for GPUs and a library that answers; False when the end came first."""
        told = ""
        while not self._end.is_set():
            if self._gpus:
                self.asking_since_s = time.monotonic()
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
            self.asking_since_s = None
            self.has_tried.set()
            self._end.wait(RETRY_S if told else EVERY_S)
        return False

    def _call(self, name: str, *arguments: Any) -> int:
        """An older driver lacks some functions."""
        function = getattr(self._nvml, name, None)
        return FUNCTION_NOT_FOUND if function is None else int(function(*arguments))

    def _take_xids(self) -> None:
        event, ids = EventData(), {each.value: key for key, each in self._devices.items()}
        for _ in range(EVENTS_MAX if self._events.value and ids else 0):
            if self._call("nvmlEventSetWait_v2", self._events, ctypes.byref(event), 1):
                return
            if event.type == XID_EVENT and event.device in ids:
                self.xids.append((ids[event.device], event.xid))

    def _open(self, gpu_id: str) -> int:
        """Get a handle. The search by UUID fails when any GPU is lost, that by address does not."""
        device, status = ctypes.c_void_p(), NOT_SUPPORTED
        if gpu_id.startswith("GPU-"):
            status = self._call("nvmlDeviceGetHandleByUUID", gpu_id.encode(), ctypes.byref(device))
        if status:
            address = self._address_of(gpu_id).encode()
            status = self._call("nvmlDeviceGetHandleByPciBusId_v2", address, ctypes.byref(device))
        if not status:
            self._devices[gpu_id] = device
            if self._events.value:
                self._call("nvmlDeviceRegisterEvents", device, _ULONG(XID_EVENT), self._events)
        return status

    def _read(self, gpu_id: str) -> Reading:
        if gpu_id not in self._devices and (status := self._open(gpu_id)):
            return _unusable(status)
        device, memory = self._devices[gpu_id], Memory()
        status = self._call("nvmlDeviceGetMemoryInfo", device, ctypes.byref(memory))
        if status not in (0, NOT_SUPPORTED, NO_PERMISSION):
            del self._devices[gpu_id]
            return _unusable(status)
        errors, mode = _ULONG(), _UINT(MODE_DEFAULT)
        split = MemoryV2(version=ctypes.sizeof(MemoryV2) | 2 << 24)
        kinds = UNCORRECTED, VOLATILE
        has_ecc = not self._call(
            "nvmlDeviceGetTotalEccErrors", device, *kinds, ctypes.byref(errors)
        )
        self._call("nvmlDeviceGetComputeMode", device, ctypes.byref(mode))
        self._call("nvmlDeviceGetMemoryInfo_v2", device, ctypes.byref(split))
        computing, drawing = (self._processes(device, each) for each in ("Compute", "Graphics"))
        taken = {**(drawing or {}), **(computing or {})}
        is_shareable = computing is not None and mode.value == MODE_DEFAULT
        return Reading(
            use=self._use(device, memory),
            trouble="its compute mode is PROHIBITED" if mode.value == MODE_PROHIBITED else "",
            ecc_errors=errors.value if has_ecc else None,
            shareable_mib=(memory[0] - split.reserved) >> 20 if is_shareable else 0,
            memory={pid: 0 if size == NOT_AVAILABLE else size for pid, size in taken.items()},
            computing=frozenset(computing or ()),
            busy=self._busy(gpu_id, device),
        )

    def _use(self, device: ctypes.c_void_p, memory: Any) -> GPUUse | None:
        """What a GPU does now; figures that its model does not have are 0."""
        busy, celsius, milliwatts = Utilization(), _UINT(), _UINT()
        if self._call("nvmlDeviceGetUtilizationRates", device, ctypes.byref(busy)):
            return None  # Else it would pass for unused.
        self._call("nvmlDeviceGetTemperature", device, CORE_TEMPERATURE, ctypes.byref(celsius))
        self._call("nvmlDeviceGetPowerUsage", device, ctypes.byref(milliwatts))
        return GPUUse(
            busy_pct=busy[0],
            memory_bytes=memory[0],
            memory_used_bytes=memory[2],
            temperature_c=celsius.value,
            power_w=milliwatts.value / 1000,
        )

    def _processes(self, device: ctypes.c_void_p, kind: str) -> dict[int, int] | None:
        name = f"nvmlDeviceGet{kind}RunningProcesses"
        name += "_v3" if hasattr(self._nvml, f"{name}_v3") else "_v2"  # With the same structure.
        found = _listed(ProcessInfo, lambda to, n: self._call(name, device, n, to))
        return None if found is None else {each.pid: each.memory for each in found}

    def _busy(self, gpu_id: str, device: ctypes.c_void_p) -> dict[int, int]:
        name, since = "nvmlDeviceGetProcessUtilization", _ULONG(self._sampled_us.get(gpu_id, 0))
        busy: dict[int, int] = {}
        for each in (
            _listed(ProcessSample, lambda to, n: self._call(name, device, to, n, since)) or ()
        ):
            self._sampled_us[gpu_id] = max(self._sampled_us.get(gpu_id, 0), each.at_us)
            if percent := max(*each.percent, busy.get(each.pid, 0)):
                busy[each.pid] = percent
        return busy


def _listed(entry: Any, ask: Callable[[Any, Any], int]) -> list[Any] | None:
    """The entries of a call that takes an array and its length; None: it failed."""
    length = ENTRIES
    while length <= ENTRIES_MAX:
        found, count = (entry * length)(), _UINT(length)
        if (status := ask(found, ctypes.byref(count))) != INSUFFICIENT_SIZE:
            return None if status else found[: count.value]
        length = 2 * max(length, count.value)
    return None


def _unusable(status: int) -> Reading:
    if status in FAILURES:
        return Reading(failure=FAILURES[status])
    return Reading(trouble=f"the driver cannot open it (NVML error {status})")
