"""NVIDIA GPUs of this host: which there are, and what they are called.

A container gets what NVIDIA's container toolkit gives for CDI: device nodes (``nvidia_nodes``) and
the driver's files (``nvidia_driver``, ``gpu_files``).
"""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import msgspec

from hostd.errors import ContainerStartError, ResourceExhaustedError
from hostd.log import get_logger
from hostd.model import GPU, DoctorCheck
from hostd.model.allocations import HeldAllocation
from hostd.model.hosts import GPUHandUse, GPUOutage, shareable_beside
from hostd.runtime.gpu import nvidia_nodes
from hostd.runtime.gpu.gpu_files import with_driver
from hostd.runtime.gpu.nvidia_driver import check_version, find_driver
from hostd.runtime.spec import ContainerSpec

log = get_logger(__name__)

GPUS_DIRECTORY: Final = "proc/driver/nvidia/gpus"
LOOK_EVERY_S: Final = 2.0
"""For a driver that is loaded after the daemon, and for GPUs that come or go."""
RECENT_S: Final = 10.0
"""A container that an error of its GPU has ended is gone seconds before hostd reads the error."""
RECENT_MAX: Final = 256
FRESH_READINGS_S: Final = 6.0
MEMORY_DEVICES: Final = 1
"""The major number of /dev/null, /dev/zero and their kin."""
GROW_ON_DEMAND: Final = {
    "XLA_PYTHON_CLIENT_PREALLOCATE": "false",
    "TF_FORCE_GPU_ALLOW_GROWTH": "true",
}
"""Else JAX and TensorFlow take most of a GPU at once."""


def find_gpus(root: Path) -> dict[str, GPU]:
    """The loaded driver's GPUs by PCI address, which is the id of one that shows no UUID."""
    files = (root / GPUS_DIRECTORY).glob("*/information")
    found = {file.parent.name: _parse(file.parent.name, file.read_text()) for file in files}
    usable = [(address, gpu) for address, gpu in found.items() if gpu is not None]
    return dict(sorted(usable, key=lambda each: each[1].minor))


def _parse(address: str, information: str) -> GPU | None:
    lines = (line.partition(":") for line in information.splitlines())
    facts = {name.strip(): value.strip() for name, _, value in lines}
    if facts.get("GPU Excluded") == "Yes" or not facts.get("Device Minor", "").isdecimal():
        return None
    uuid = facts.get("GPU UUID", "?")
    return GPU(
        id=address if "?" in uuid else uuid,
        model=facts.get("Model", "NVIDIA GPU"),
        minor=int(facts["Device Minor"]),
    )


def _look_while_open(root: Path, address: str, gpu: GPU) -> GPU:
    """A GPU as the driver tells it while its node is open, which starts the GPU."""
    paths = (root / GPUS_DIRECTORY / address / "information", root / f"dev/nvidia{gpu.minor}")
    try:  # In a process, since a GPU in trouble blocks whoever opens it.
        done = subprocess.run(
            ["sh", "-c", 'exec cat "$0" < "$1"', *paths],
            capture_output=True,
            text=True,
            timeout=nvidia_nodes.COMMAND_TIMEOUT_S,
            check=True,
        )
    except (OSError, subprocess.SubprocessError) as error:
        log.info("GPU cannot be opened", address=address, why=str(error))
        return gpu
    return _parse(address, done.stdout) or gpu


def _stable_id(address: str, shown: str, known: str | None) -> str:
    """A GPU keeps its first id. Only another UUID at the address of a UUID is another GPU."""
    return known if known is not None and address in (shown, known) else shown


class HostGPUs:
    """The GPUs of this host. The table of ``allocation`` says who holds each."""

    def __init__(
        self, root: Path | None = None, *, ids_file: Path | None = None, held: Collection[str] = ()
    ) -> None:
        """Look for them; blocking.

        Args:
            root: of the host's files; None: this host has none.
            ids_file: keeps their ids for the next daemon.
            held: ids under which containers of an earlier daemon have GPUs.
        """
        self.devices: list[GPU] = []
        """Changed in place when GPUs come or go."""
        self.offered: list[GPU] = []
        """With their memory, and those that are gone; ``gpu_guard`` changes it in place."""
        self.own_outages: Mapping[str, GPUOutage] = {}
        """The outages of single GPUs, which ``gpu_guard`` keeps up to date."""
        self.by_hand: Sequence[GPUHandUse] = ()
        self.has_new_reading = asyncio.Event()
        """``gpu_guard`` keeps these two as well."""
        self.is_simulated = False
        self.driver_version = ""
        """The last version at which the module and its libraries agreed. It needs no NVML."""
        self.driver_outage: GPUOutage | None = None
        """Why no container can use any GPU of this host, such as an upgrade of the driver."""
        self._released: deque[tuple[float, HeldAllocation]] = deque(maxlen=RECENT_MAX)
        self._root = root or Path("/")
        self._ids_file = ids_file
        self._ids = _read_ids(ids_file) | {each: each for each in held if ":" in each}
        """By PCI address."""
        self._found: Mapping[str, GPU] = {}
        self._listed: set[tuple[Path, int, int]] = set()
        if root == Path("/") and _has_hardware(root):
            nvidia_nodes.load_modules(nvidia_nodes.MODULES)
        if root is not None:
            self._try_to_look()

    @property
    def outages(self) -> Mapping[str, GPUOutage]:
        """The GPUs that must be given to nobody, each with the most lasting reason."""
        if (outage := self.driver_outage) is None:
            return self.own_outages
        failed = {key: each for key, each in self.own_outages.items() if each.has_failed}
        return {**self.own_outages, **{gpu.id: outage for gpu in self.devices}, **failed}

    def part_mib(self, held: HeldAllocation) -> int:
        """Return how much of each of its GPUs is kept for a holder; 0 stands for all of it."""
        parts = (gpu.part_mib(held) for gpu in self.offered if gpu.id in held.gpus)
        return max(parts, default=held.gpu_memory_mib)

    def refuse_withheld(self, ids: Collection[str], *, is_part: bool = False) -> None:
        """Refuse GPUs that went out of use before the leader heard of it.

        The driver as a whole is left to ``equip``, which may block and so can check it anew.

        Raises:
            ResourceExhaustedError: one of them has an outage of its own.
        """
        shareable = shareable_beside(self.by_hand, self.own_outages) if is_part else ()
        for gpu_id, outage in self.own_outages.items():
            if gpu_id in ids and gpu_id not in shareable:
                raise _refusal(gpu_id, outage)

    async def hand_uses_on(self, ids: Collection[str]) -> list[GPUHandUse]:
        """Return who uses these GPUs by hand, including one who has begun only a moment ago."""
        # The next reading may have been under way already, and the one after it names the owner.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(FRESH_READINGS_S):
                for _ in range(2):
                    self.has_new_reading.clear()
                    await self.has_new_reading.wait()
        return [each for each in self.by_hand if each.gpu_id in ids]

    def note_released(self, held: HeldAllocation) -> None:
        """Remember for a while that a container has had its GPUs."""
        if held.gpus:
            self._released.append((time.monotonic(), held))

    def recently_released(self) -> list[HeldAllocation]:
        """Return the containers that have given up GPUs within ``RECENT_S``."""
        return [held for at_s, held in self._released if time.monotonic() - at_s < RECENT_S]

    def address_of(self, gpu_id: str) -> str:
        """On the PCI bus; the id itself if that is not known."""
        return next((key for key, gpu in self._found.items() if gpu.id == gpu_id), gpu_id)

    def watch(self) -> Callable[[], None]:
        """Go on looking, in a thread, until what this returns is called."""
        end = threading.Event()

        def run() -> None:
            while not end.wait(LOOK_EVERY_S):
                self._try_to_look()

        threading.Thread(target=run, name="gpu-watch", daemon=True).start()
        return end.set

    def _try_to_look(self) -> None:
        try:
            self.look()
        except OSError as error:  # The driver is being unloaded, or a GPU is in trouble.
            log.debug("GPUs cannot be listed", why=str(error))

    def look(self) -> None:
        """Update the list of GPUs and ``driver_outage``; blocking. OSError."""
        self._list()
        self._check_driver()

    def _check_driver(self) -> None:
        """Set ``driver_outage`` by whether a container could be given the driver now."""
        outage = None
        try:
            if minors := [gpu.minor for gpu in self.devices]:
                self.driver_version = check_version(self._root)
                nodes = nvidia_nodes.find_nodes(self._root, minors)
                self.is_simulated = nodes[0].major == MEMORY_DEVICES
        except ContainerStartError as error:
            outage = GPUOutage(reason=error.text, fix=error.hint or "")
        if outage is not None and outage != self.driver_outage:
            log.error("GPUs cannot be used", why=outage.reason, fix=outage.fix)
        self.driver_outage = outage

    def _list(self) -> None:
        """Find the GPUs anew if the driver lists others than before."""
        root = self._root
        # Reading these files would ask the GPUs themselves.
        files = {each: each.stat() for each in (root / GPUS_DIRECTORY).glob("*/information")}
        listed = {(each, status.st_ino, status.st_size) for each, status in files.items()}
        if listed == self._listed:
            return
        found = find_gpus(root)
        nvidia_nodes.make_nodes(root, [gpu.minor for gpu in found.values()])
        for address, gpu in found.items():
            shown = _look_while_open(root, address, gpu) if gpu.id == address else gpu
            self._ids[address] = _stable_id(address, shown.id, self._ids.get(address))
            found[address] = msgspec.structs.replace(shown, id=self._ids[address])
        if found != self._found:
            log.info("GPUs found", gpus=[gpu.id for gpu in found.values()])
        self._found, self._listed = found, listed
        self.devices[:] = found.values()
        _write_ids(self._ids_file, self._ids)

    def with_driver_only(self, spec: ContainerSpec) -> ContainerSpec:
        """Return the container with the driver's files and no device, if there is a driver. Blocks.

        Containers that share its root can then get GPUs without changing that root.
        """
        with contextlib.suppress(ContainerStartError):  # Whoever asks for a GPU hears why.
            if self.devices:
                return with_driver(spec, find_driver(self._root), self.devices)
        return spec

    def equip(self, spec: ContainerSpec, ids: Sequence[str], memory_mib: int = 0) -> ContainerSpec:
        """The same container with these GPUs, or so much of each; blocking. Its root is mounted.

        Raises:
            ContainerStartError: the host has lost one of them.
            ResourceExhaustedError: the driver is not complete, so that they are out of use.
        """
        root = self._root
        own = {address: gpu for address, gpu in self._found.items() if gpu.id in ids}
        if gone := set(ids) - {gpu.id for gpu in own.values()}:
            raise ContainerStartError(f"this host has no GPU {', '.join(sorted(gone))}")
        minors = [gpu.minor for gpu in own.values()]
        nvidia_nodes.make_nodes(root, minors)
        self._check_driver()
        if (outage := self.driver_outage) is not None:
            raise _refusal(ids[0] if ids else self.devices[0].id, outage)
        nodes = nvidia_nodes.find_nodes(root, minors)
        nodes += [node for address in own for node in nvidia_nodes.render_nodes(root, address)]
        env = {**spec.env, "NVIDIA_VISIBLE_DEVICES": ",".join(ids)}
        if memory_mib:
            env = {**GROW_ON_DEMAND, **env, "HOSTD_GPU_MEMORY_MIB": str(memory_mib)}
        return with_driver(
            replace(spec, env=env, devices=[*spec.devices, *nodes]),
            find_driver(root),
            # A template has none, and must load libraries that suit any GPU of its copies.
            [*own.values()] or self.devices,
        )


def _refusal(gpu_id: str, outage: GPUOutage) -> ResourceExhaustedError:
    """Return the error of a start. Its field ``gpu_id`` lets the leader place the work again."""
    text = f"GPU {gpu_id} is out of use: {outage.reason}"
    return ResourceExhaustedError(text, hint="try again", gpu_id=gpu_id)


def _read_ids(file: Path | None) -> dict[str, str]:
    if file is not None:
        with contextlib.suppress(OSError, msgspec.DecodeError):  # Then they are found anew.
            return msgspec.json.decode(file.read_bytes(), type=dict[str, str])
    return {}


def _write_ids(file: Path | None, ids: Mapping[str, str]) -> None:
    if file is None or ids == _read_ids(file):
        return
    try:
        file.with_suffix(".new").write_bytes(msgspec.json.encode(ids))
        file.with_suffix(".new").replace(file)
    except OSError as error:
        log.warning("ids of GPUs not kept", path=str(file), why=error.strerror)


def check_gpus(root: Path = Path("/")) -> DoctorCheck:
    """Whether containers can use the GPUs of this host."""
    gpus = find_gpus(root).values()
    found = ", ".join(gpu.model for gpu in gpus)
    if not gpus:
        if (root / "dev/dxg").exists():
            found = "WSL2, which offers GPUs only through /dev/dxg"
            why = "hostd needs NVIDIA's driver for Linux, so work on this host gets no GPU"
            fix = "install Linux on this machine, or use WSL2 only as a client of a lab"
            return DoctorCheck(id="gpus", status="warn", found=found, why=why, fix=fix)
        if not _has_hardware(root):
            return DoctorCheck(id="gpus", status="info", found="no NVIDIA GPU")
        found = "an NVIDIA GPU, but its driver is not loaded"
        why, fix = "functions with gpu= cannot run here", "install the driver, or modprobe nvidia"
        return DoctorCheck(id="gpus", status="warn", found=found, why=why, fix=fix)
    try:
        nvidia_nodes.find_nodes(root, [gpu.minor for gpu in gpus])
        found += f"; driver {find_driver(root).version}"
    except ContainerStartError as error:
        why, fix = error.text, error.hint or ""
        return DoctorCheck(id="gpus", status="warn", found=found, why=why, fix=fix)
    return DoctorCheck(id="gpus", status="ok", found=found)


def _has_hardware(root: Path) -> bool:
    """Whether a display controller (class 03) of NVIDIA is on the PCI bus."""
    for device in (root / "sys/bus/pci/devices").glob("*"):
        try:
            vendor = (device / "vendor").read_text().strip()
            if vendor == "0x10de" and (device / "class").read_text().startswith("0x03"):
                return True
        except OSError:
            continue
    return False
