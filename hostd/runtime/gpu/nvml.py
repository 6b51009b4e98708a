"""How busy and how healthy the GPUs of this host are, and who uses them, as NVML reports it.

A child process, ``nvml_probe.py``, makes the calls. NVML can block or crash when a GPU is in
trouble, it keeps the kernel module from being unloaded, and a process that has loaded it cannot
change to the library of a new driver. A thread talks to the probe; others see its last answer.
"""

from __future__ import annotations

import contextlib
import socket
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from hostd.log import get_logger
from hostd.model import GPU, GPUUse
from hostd.runtime.gpu.nvidia_driver import REBOOT

log = get_logger(__name__)

PROBE: Final = Path(__file__).with_name("nvml_probe.py")
EVERY_S: Final = 2.0
RETRY_S: Final = 60.0
"""The pause before the next probe doubles up to this while one after the other fails."""
FIRST_ANSWER_S: Final = 10.0
"""A daemon that starts waits so long for it."""
ANSWER_TIMEOUT_S: Final = 120.0
"""A probe that is silent for so long is replaced. Waking eight idle GPUs can take half a minute."""
EXIT_TIMEOUT_S: Final = 1.0
EVENTS_MAX: Final = 1_000
LIBRARY_MISSING: Final = (12, 13)
"""NVML_ERROR_LIBRARY_NOT_FOUND and NVML_ERROR_FUNCTION_NOT_FOUND. CUDA works without NVML."""
VERSION_MISMATCH: Final = 18
"""NVML_ERROR_LIB_RM_VERSION_MISMATCH."""
SILENT: Final = "the driver does not answer"
INVESTIGATE: Final = "see nvidia-smi, dmesg and the log of hostd on its host"


class Reading(msgspec.Struct, frozen=True, kw_only=True):
    """What the driver says of one GPU."""

    name: str = ""
    use: GPUUse | None = None
    failure: str = ""
    trouble: str = ""
    """Why nobody can use it at present."""
    fix: str = ""
    """What an administrator must do about the trouble; empty if nobody needs to be notified."""
    has_recovery_action: bool = False
    """The driver reports whether the GPU needs a reset, and ``failure`` includes that."""
    ecc_errors: int | None = None
    """That could not be corrected."""
    shareable_mib: int | None = None
    """0: it takes one process only, or does not tell what each takes."""
    is_unified: bool = False
    """It uses the host's memory. ``use`` then has the host's total and its processes' sum."""
    memory: Mapping[int, int] = {}
    """The bytes of each process."""
    computing: frozenset[int] = frozenset()
    """The processes that have a compute context."""
    drawing: frozenset[int] = frozenset()
    """The processes that have a graphics context; a process can have both."""
    busy: Mapping[int, int] = {}
    """The percent of each process that has done anything since the last reading."""
    distances: Mapping[str, int] = {}
    """The values of ``GPU.distances``, by the id of the other GPU."""
    cuda_version: str = ""
    compute_capability: str = ""


class GPUMeter:
    """Asks the driver every two seconds, from when the sequence of GPUs has any."""

    def __init__(
        self, gpus: Sequence[GPU], address_of: Callable[[str], str] = lambda gpu_id: gpu_id
    ) -> None:
        self.readings: Mapping[str, Reading] = {}
        """A GPU is missing until the driver has been asked about it."""
        self.xids: deque[tuple[str, int]] = deque(maxlen=EVENTS_MAX)
        """Errors that the driver has reported, each with its GPU; the reader takes them out."""
        self.asking_since_s: float | None = None
        """On the monotonic clock; None: no answer is awaited."""
        self.has_tried = threading.Event()
        """The GPUs that were there at first have been read, or cannot be."""
        self.is_paused = False
        """While its owner sets this, no probe runs, so that the kernel module can be replaced."""
        self._gpus = gpus
        self._address_of = address_of
        self._end = threading.Event()
        self._retry_s = EVERY_S
        self._thread = threading.Thread(target=self._run, name="gpu-meter", daemon=True)
        self._thread.start()

    @property
    def latest(self) -> Mapping[str, GPUUse]:
        """GPU to its use; those that do not answer are missing."""
        return {key: each.use for key, each in self.readings.items() if each.use is not None}

    def close(self) -> None:
        """End the probe. One that hangs in the driver is left to exit when its call returns."""
        self._end.set()
        self._thread.join(EXIT_TIMEOUT_S)

    def _run(self) -> None:
        obstacle: Reading | None = None
        due_s = 0.0
        while not self._end.is_set():
            if self.is_paused or not self._gpus:
                obstacle, due_s = None, 0.0
            elif time.monotonic() >= due_s:
                obstacle = self._measure(obstacle)
                due_s = time.monotonic() + self._retry_s
                self._retry_s = min(2 * self._retry_s, RETRY_S)
            self._publish({gpu.id: obstacle for gpu in self._gpus if obstacle is not None})
            self._end.wait(EVERY_S)

    def _publish(self, readings: Mapping[str, Reading]) -> None:
        self.readings, self.asking_since_s = readings, None
        self.has_tried.set()

    def _measure(self, earlier: Reading | None) -> Reading | None:
        """Run one probe to its end; if that was a fault, return what it means for each GPU."""
        self.asking_since_s = time.monotonic()
        try:
            with self._probe() as channel:
                if not (status := self._follow(channel)):
                    return None
            obstacle, why = _without_nvml(status), f"its initialization returned {status}"
        except (OSError, msgspec.DecodeError) as error:
            obstacle, why = Reading(trouble=SILENT, fix=INVESTIGATE), repr(error)
        if obstacle != earlier:
            (log.warning if obstacle.trouble else log.info)("NVML cannot be read", why=why)
        return obstacle

    def _follow(self, channel: socket.socket) -> int:
        """Publish the probe's answers until it is not wanted; return NVML's initial status."""
        known = {gpu.id for gpu in self._gpus}
        with channel.makefile("rb") as lines:
            if status := msgspec.json.decode(lines.readline(), type=int):
                return status
            while not (self._end.is_set() or self.is_paused):
                addresses = {gpu.id: self._address_of(gpu.id) for gpu in list(self._gpus)}
                if not addresses or addresses.keys() - known:
                    break  # NVML knows only the GPUs that were there at its initialization.
                self.asking_since_s = self.asking_since_s or time.monotonic()
                channel.sendall(msgspec.json.encode(addresses) + b"\n")
                self.xids += msgspec.json.decode(lines.readline(), type=list[tuple[str, int]])
                self._publish(msgspec.json.decode(lines.readline(), type=dict[str, Reading]))
                self._retry_s = EVERY_S
                self._end.wait(EVERY_S)
        return 0

    @contextlib.contextmanager
    def _probe(self) -> Iterator[socket.socket]:
        """Start a probe, and end it with the block."""
        ours, theirs = socket.socketpair()
        with ours:
            with theirs:
                process = subprocess.Popen(
                    [sys.executable, "-I", PROBE],
                    stdin=theirs.fileno(),
                    stdout=subprocess.DEVNULL,
                    start_new_session=True,
                )
            ours.settimeout(ANSWER_TIMEOUT_S)
            try:
                yield ours
            finally:
                process.kill()
                # A process that hangs in the driver outlives SIGKILL, and so would the next one.
                while not _has_exited(process) and not self._end.is_set():
                    self.asking_since_s = self.asking_since_s or time.monotonic()


def _has_exited(process: subprocess.Popen[bytes]) -> bool:
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(EXIT_TIMEOUT_S)
    return process.returncode is not None


def _without_nvml(status: int) -> Reading:
    """Return what it means for each GPU that NVML's initialization has failed with this status."""
    if status in LIBRARY_MISSING:
        return Reading()
    if status == VERSION_MISMATCH:
        trouble = "the NVIDIA module of this host and its libnvidia-ml are of different versions"
        return Reading(trouble=trouble, fix=REBOOT)
    return Reading(trouble=f"the driver does not start (NVML error {status})", fix=INVESTIGATE)
