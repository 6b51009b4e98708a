"""The program that reads this host's GPUs through NVIDIA's nvidia-ml-py, on behalf of ``nvml.py``.

It runs in a process of its own and imports nothing of hostd. Its standard input is a socket, on
which both sides write one JSON value per line:

    probe    NVML's status after its initialization; the probe exits unless that is 0
    daemon   the GPUs to read, as a map from id to PCI address
    probe    the Xids since the last request, as pairs of a GPU's id and a number
    probe    a map from id to the fields of ``nvml.Reading``

The last three lines repeat until the daemon closes the socket. The Xids have a line of their own,
because a GPU that has just reported one may block every further call.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import pynvml

EVENTS_MAX: Final = 1_000
"""The most Xids in one answer; the driver keeps further ones for the next."""
LIST_ATTEMPTS: Final = 3
"""A list is fetched in two calls, and it may outgrow its buffer between them."""
FAILURES: Final = {
    pynvml.NVML_ERROR_GPU_IS_LOST: "it has fallen off the bus",
    pynvml.NVML_ERROR_RESET_REQUIRED: "it needs a reset",
}
UNAVAILABLE: Final = (pynvml.NVML_ERROR_NOT_SUPPORTED, pynvml.NVML_ERROR_NO_PERMISSION)
NVLINK_DISTANCE, PCIE_DISTANCE = 1, 10
"""The least distance of two GPUs with and without NVLink; each level of PCIe adds one."""

Fields = dict[str, object]


def optional(function: Callable[..., Any], *arguments: object) -> Any:
    """Return the result of an NVML call, or None if this GPU or driver cannot answer it."""
    for _ in range(LIST_ATTEMPTS):
        try:
            return function(*arguments)
        except pynvml.NVMLError as error:
            if error.value != pynvml.NVML_ERROR_INSUFFICIENT_SIZE:
                break
    return None


class Probe:
    """Holds the handles of the GPUs and the subscription to their Xids."""

    def __init__(self) -> None:
        self._devices: dict[str, Any] = {}
        self._events = optional(pynvml.nvmlEventSetCreate)
        self._sampled_us: dict[str, int] = {}
        self._distances: dict[tuple[str, str], int] = {}
        cuda = optional(pynvml.nvmlSystemGetCudaDriverVersion)
        self._cuda_version = f"{cuda // 1000}.{cuda % 1000 // 10}" if cuda else ""

    def xids(self) -> Iterator[tuple[str, int]]:
        """Yield the Xids that the driver has queued, each with the id of its GPU."""
        # ``bytes`` of a handle is the pointer's value, by which handles can be compared.
        ids = {bytes(device): gpu_id for gpu_id, device in self._devices.items()}
        for _ in range(EVENTS_MAX if self._events is not None and ids else 0):
            if (event := optional(pynvml.nvmlEventSetWait_v2, self._events, 1)) is None:
                return
            gpu_id = ids.get(bytes(event.device))
            if event.eventType == pynvml.nvmlEventTypeXidCriticalError and gpu_id is not None:
                yield gpu_id, event.eventData

    def read(self, addresses: Mapping[str, str]) -> dict[str, Fields]:
        """Return the state of each of these GPUs."""
        readings: dict[str, Fields] = {}
        for gpu_id, address in addresses.items():
            try:
                readings[gpu_id] = self._read(gpu_id, address)
            except pynvml.NVMLError as error:
                self._devices.pop(gpu_id, None)
                readings[gpu_id] = _unusable(error.value)
        opened = [gpu_id for gpu_id in addresses if gpu_id in self._devices]
        for gpu_id in opened:
            known = {other: self._distance(gpu_id, other) for other in opened if other != gpu_id}
            readings[gpu_id]["distances"] = {key: each for key, each in known.items() if each}
        return readings

    def _open(self, gpu_id: str, address: str) -> Any:
        """Return a GPU's handle. The search by UUID fails when any GPU of the host is lost."""
        if gpu_id not in self._devices:
            is_uuid = gpu_id.startswith("GPU-")
            device = optional(pynvml.nvmlDeviceGetHandleByUUID, gpu_id) if is_uuid else None
            if device is None:
                device = pynvml.nvmlDeviceGetHandleByPciBusId(address)
            self._devices[gpu_id] = device
            if self._events is not None:
                wanted = pynvml.nvmlEventTypeXidCriticalError
                optional(pynvml.nvmlDeviceRegisterEvents, device, wanted, self._events)
        return self._devices[gpu_id]

    def _read(self, gpu_id: str, address: str) -> Fields:
        device = self._open(gpu_id, address)
        is_unified = False
        try:
            memory = pynvml.nvmlDeviceGetMemoryInfo(device)
            total_bytes, used_bytes = memory.total, memory.used
        except pynvml.NVMLError as error:
            if error.value not in UNAVAILABLE:
                raise
            total_bytes = used_bytes = 0
            # NVIDIA's DGX Spark User Guide, "Known Issues", says that integrated GPUs answer so.
            is_unified = error.value == pynvml.NVML_ERROR_NOT_SUPPORTED
        computing, drawing = _processes(device, "Compute"), _processes(device, "Graphics")
        by_process = {**(drawing or {}), **(computing or {})}
        if is_unified:
            total_bytes = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
            used_bytes = sum(by_process.values())
        split = optional(pynvml.nvmlDeviceGetMemoryInfo, device, pynvml.nvmlMemory_v2)
        usable_bytes = max(total_bytes - (split.reserved if split is not None else 0), 0)
        mode = optional(pynvml.nvmlDeviceGetComputeMode, device) or pynvml.NVML_COMPUTEMODE_DEFAULT
        is_shareable = computing is not None and mode == pynvml.NVML_COMPUTEMODE_DEFAULT
        ecc = pynvml.NVML_MEMORY_ERROR_TYPE_UNCORRECTED, pynvml.NVML_VOLATILE_ECC
        capability = optional(pynvml.nvmlDeviceGetCudaComputeCapability, device) or ()
        return {
            "name": optional(pynvml.nvmlDeviceGetName, device) or "",
            "use": _use(device, total_bytes, used_bytes),
            "ecc_errors": optional(pynvml.nvmlDeviceGetTotalEccErrors, device, *ecc),
            "shareable_mib": usable_bytes >> 20 if is_shareable else 0,
            "is_unified": is_unified,
            "memory": by_process,
            "computing": list(computing or ()),
            "drawing": list(drawing or ()),
            "cuda_version": self._cuda_version,
            "compute_capability": ".".join(map(str, capability)),
            "busy": self._busy(gpu_id, device),
            **_mode_trouble(device, mode, address),
            **_recovery(device),
        }

    def _busy(self, gpu_id: str, device: Any) -> dict[int, int]:
        """Return the highest load of each process that has worked since the last reading."""
        busy: dict[int, int] = {}
        since_us = self._sampled_us.get(gpu_id, 0)
        for each in optional(pynvml.nvmlDeviceGetProcessUtilization, device, since_us) or ():
            self._sampled_us[gpu_id] = since_us = max(since_us, each.timeStamp)
            loads = each.smUtil, each.memUtil, each.encUtil, each.decUtil
            if percent := max(*loads, busy.get(each.pid, 0)):
                busy[each.pid] = percent
        return busy

    def _distance(self, one: str, other: str) -> int:
        """Return ``GPU.distances`` for one pair, or 0 if the driver does not know it."""
        pair = min(one, other), max(one, other)
        if pair not in self._distances:
            devices = self._devices[one], self._devices[other]
            level = optional(pynvml.nvmlDeviceGetTopologyCommonAncestor, *devices)
            nvlink = pynvml.NVML_P2P_CAPS_INDEX_NVLINK
            status = optional(pynvml.nvmlDeviceGetP2PStatus, *devices, nvlink)
            # NVML numbers its levels 0, 10, ... 50, from one board to different processors.
            steps = (pynvml.NVML_TOPOLOGY_SYSTEM if level is None else level) // 10
            if status == pynvml.NVML_P2P_STATUS_OK:
                self._distances[pair] = NVLINK_DISTANCE + steps
            else:
                self._distances[pair] = 0 if level is None else PCIE_DISTANCE + steps
        return self._distances[pair]


def _use(device: Any, total_bytes: int, used_bytes: int) -> Fields | None:
    """Return the fields of ``GPUUse``. Without a known load a GPU must not pass for unused."""
    if (rates := optional(pynvml.nvmlDeviceGetUtilizationRates, device)) is None:
        return None
    celsius = optional(pynvml.nvmlDeviceGetTemperature, device, pynvml.NVML_TEMPERATURE_GPU)
    return {
        "busy_pct": rates.gpu,
        "memory_bytes": total_bytes,
        "memory_used_bytes": used_bytes,
        "temperature_c": celsius or 0,
        "power_w": (optional(pynvml.nvmlDeviceGetPowerUsage, device) or 0) / 1000,
    }


def _processes(device: Any, kind: str) -> dict[int, int] | None:
    """Return the bytes of each process with a context of this kind; None if that is unknown.

    Version 2 of the call comes first. In the first drivers of series 535, version 3 writes 32 bytes
    per process, whereas nvidia-ml-py reads 24; version 2 has 24 in every driver's ``nvml.h``.
    """
    for version in ("v2", "v3"):
        function = getattr(pynvml, f"nvmlDeviceGet{kind}RunningProcesses_{version}")
        if (found := optional(function, device)) is not None:
            return {each.pid: each.usedGpuMemory or 0 for each in found}
    return None


def _mode_trouble(device: Any, compute_mode: int, address: str) -> Fields:
    """Return why the GPU's configuration keeps CUDA from using it as a whole, if it does."""
    modes = optional(pynvml.nvmlDeviceGetMigMode, device)
    if modes is not None and modes[0] == pynvml.NVML_DEVICE_MIG_ENABLE:
        command = f"nvidia-smi -i {address} -mig 0"
        return {"trouble": f"it is in MIG mode, which hostd does not support ({command} ends it)"}
    if compute_mode == pynvml.NVML_COMPUTEMODE_PROHIBITED:
        return {"trouble": "its compute mode is PROHIBITED"}
    return {}


def _recovery(device: Any) -> Fields:
    """Return what follows from the recovery action, which drivers report from series 565 on."""
    field = pynvml.NVML_FI_DEV_GET_GPU_RECOVERY_ACTION
    values = optional(pynvml.nvmlDeviceGetFieldValues, device, [field])
    if values is None or values[0].nvmlReturn != pynvml.NVML_SUCCESS:
        return {}
    action = values[0].value.uiVal
    fields: Fields = {"has_recovery_action": True}
    if action == pynvml.NVML_GPU_RECOVERY_ACTION_GPU_RESET:
        fields["failure"] = FAILURES[pynvml.NVML_ERROR_RESET_REQUIRED]
    elif action == pynvml.NVML_GPU_RECOVERY_ACTION_NODE_REBOOT:
        fields["failure"] = "its host needs a reboot"
    elif action != pynvml.NVML_GPU_RECOVERY_ACTION_NONE:
        fields["trouble"] = f"the driver asks for it to be drained (recovery action {action})"
        fields["fix"] = "reset it or reboot its host when its work has ended"
    return fields


def _unusable(status: int) -> Fields:
    if status in FAILURES:
        return {"failure": FAILURES[status]}
    return {
        "trouble": f"the driver cannot open it (NVML error {status})",
        "fix": "see nvidia-smi and dmesg on its host",
    }


def main() -> None:
    """Answer the daemon until it closes the socket."""
    channel = socket.socket(fileno=0)

    def send(value: object) -> None:
        channel.sendall(json.dumps(value).encode() + b"\n")

    try:
        pynvml.nvmlInit()
    except pynvml.NVMLError as error:
        send(error.value)
        return
    send(pynvml.NVML_SUCCESS)
    probe = Probe()
    for line in channel.makefile("rb"):
        send(list(probe.xids()))
        send(probe.read(json.loads(line)))


if __name__ == "__main__":
    with contextlib.suppress(ConnectionError):  # The daemon has ended in the middle of a request.
        main()
