"""NVIDIA GPUs of this host, and what a container needs to use some of them.

As NVIDIA's container toolkit does it for CDI, without hooks: the device nodes of the driver and of
the container's own GPUs, and the driver's libraries, which must be of the version of the loaded
module and are therefore never part of an image. They are bound beside the image's C library: there
its linker looks without a cache or a variable that programs may clear.
"""

from __future__ import annotations

import asyncio
import os
import platform
import re
import stat
import subprocess
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from hostd.errors import ContainerStartError, ResourceExhaustedError
from hostd.log import get_logger
from hostd.model import GPU, DoctorCheck
from hostd.runtime import rootfs, syscalls
from hostd.runtime.spec import BindMount, ContainerSpec, DeviceNode

log = get_logger(__name__)

COMMON_NODES: Final = ("nvidiactl", "nvidia-uvm")
"""Of the driver; CUDA needs both."""
OPTIONAL_NODES: Final = ("nvidia-uvm-tools", "nvidia-modeset")
PROGRAM: Final = "/usr/bin/nvidia-smi"
OWN_DIRECTORY: Final = "/usr/local/nvidia/lib64"
"""For libraries in images whose C library lies elsewhere (Nix)."""
LOAD_UVM: Final = ("nvidia-modprobe", "-u", "-c=0")
"""Loads nvidia-uvm and makes its nodes, as the first CUDA program of root does after a boot."""
COMMAND_TIMEOUT_S: Final = 20.0
RELEASE_S: Final = 60.0
"""For a container that makes way to end, with its exit hooks."""


def find_gpus(root: Path) -> tuple[GPU, ...]:
    """The GPUs that the loaded driver knows, by the number of their node."""
    found = []
    for file in (root / "proc/driver/nvidia/gpus").glob("*/information"):
        lines = (line.partition(":") for line in file.read_text().splitlines())
        facts = {name.strip(): value.strip() for name, _, value in lines}
        if facts.get("GPU Excluded") == "Yes" or not facts.get("Device Minor", "").isdecimal():
            continue
        uuid = facts.get("GPU UUID", "?")
        found.append(
            GPU(
                id=file.parent.name if "?" in uuid else uuid,
                model=facts.get("Model", "NVIDIA GPU"),
                minor=int(facts["Device Minor"]),
            )
        )
    return tuple(sorted(found, key=lambda gpu: gpu.minor))


def find_libraries(root: Path) -> dict[str, Path]:
    """The driver's libraries by the names under which the linker's cache of the host has them.

    They are those that carry the version of libcuda, as all parts of one driver do.
    """
    command = ["ldconfig", "-r", str(root), "-p"]
    try:
        listing = subprocess.run(
            command, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=True
        ).stdout
    except (OSError, subprocess.SubprocessError) as error:
        log.warning("the linker's cache cannot be read", why=str(error))
        return {}
    kind = {"x86_64": "x86-64", "aarch64": "AArch64"}.get(platform.machine(), platform.machine())
    lines = re.findall(rf"^\s*(\S+) \(libc6,{kind}\b.*\) => /(\S+)$", listing, re.MULTILINE)
    files = {name: (root / path).resolve() for name, path in reversed(lines)}
    version = files["libcuda.so.1"].name.partition(".so.")[2] if "libcuda.so.1" in files else ""
    return {
        name: file for name, file in files.items() if version and file.name.endswith(f".{version}")
    }


def find_nodes(root: Path, minors: Sequence[int]) -> list[DeviceNode]:
    """The nodes with which a container uses the GPUs with these numbers.

    Raises:
        ContainerStartError: one that CUDA needs is missing.
    """
    needed = (*(f"nvidia{minor}" for minor in minors), *COMMON_NODES)
    nodes = []
    for name in (*needed, *OPTIONAL_NODES):
        try:
            status = os.stat(root / "dev" / name)
        except OSError:
            status = None
        if status is not None and stat.S_ISCHR(status.st_mode):
            major, minor = os.major(status.st_rdev), os.minor(status.st_rdev)
            nodes.append(DeviceNode(path=f"/dev/{name}", major=major, minor=minor))
        elif name in needed:
            raise ContainerStartError(
                f"/dev/{name} of the NVIDIA driver is missing on this host",
                hint=f"run {' '.join(LOAD_UVM)} as root; hostd doctor checks it",
            )
    return nodes


class HostGPUs:
    """The GPUs of this host, each held by one container at a time.

    The scheduler chooses them and never gives one away twice. What is kept here matters when the
    cluster gets another leader while containers of the last one still end.
    """

    def __init__(self, root: Path | None = None) -> None:
        """Look for them below ``root``; blocking. None: this host has none."""
        self._root = root or Path("/")
        self.devices = find_gpus(root) if root is not None else ()
        self._holders: dict[str, str] = {}
        self._released = asyncio.Event()
        if self.devices and root == Path("/"):
            _make_nodes(self.devices)

    async def take(self, ids: Sequence[str], holder: str) -> None:
        """Wait until nobody holds these GPUs, then hold them.

        Raises:
            ContainerStartError: the host does not have one of them, or no more.
        """
        if unknown := set(ids) - {gpu.id for gpu in self.devices}:
            raise ContainerStartError(f"this host has no GPU {', '.join(sorted(unknown))}")
        while not self._holders.keys().isdisjoint(ids):
            self._released.clear()
            await self._released.wait()
        self._holders.update(dict.fromkeys(ids, holder))

    async def take_soon(self, ids: Sequence[str], holder: str) -> None:
        """The same for a holder whose start has no time limit; ResourceExhaustedError."""
        try:
            async with asyncio.timeout(RELEASE_S):
                await self.take(ids, holder)
        except TimeoutError:
            raise ResourceExhaustedError(
                f"the GPUs that were chosen for {holder} are still in use", hint="try again"
            ) from None

    def keep(self, ids: Sequence[str], holder: str) -> None:
        """A container of an earlier daemon holds these; before anybody takes one."""
        self._holders.update(dict.fromkeys(ids, holder))

    def of_sandboxes(self) -> dict[str, str]:
        """GPUs that no function's container has, and the sandbox or build step that holds each."""
        return {gpu_id: by for gpu_id, by in self._holders.items() if not by.startswith("ct-")}

    def release(self, holder: str) -> None:
        """Its processes have ended."""
        for gpu_id in [each for each, by in self._holders.items() if by == holder]:
            del self._holders[gpu_id]
        self._released.set()

    def equip(self, spec: ContainerSpec, ids: Sequence[str]) -> ContainerSpec:
        """The same container with these GPUs; blocking. Its root must be mounted.

        Raises:
            ContainerStartError: the driver is not complete.
        """
        libraries = _need_libraries(self._root)
        directory = _library_directory(spec.rootfs)
        files = {f"{directory}/{name}": file for name, file in libraries.items()}
        program = self._root / PROGRAM[1:]
        if program.exists():
            files[PROGRAM] = program.resolve()
        env = {**spec.env, "NVIDIA_VISIBLE_DEVICES": ",".join(ids)}
        if directory == OWN_DIRECTORY:
            paths = (directory, spec.env.get("LD_LIBRARY_PATH", ""))
            env["LD_LIBRARY_PATH"] = ":".join(filter(None, paths))
        mounts = [BindMount(source=file, target=target) for target, file in files.items()]
        minors = [gpu.minor for gpu in self.devices if gpu.id in ids]
        return replace(
            spec,
            env=env,
            mounts=[*spec.mounts, *mounts],
            devices=find_nodes(self._root, minors),
        )


def _need_libraries(root: Path) -> dict[str, Path]:
    libraries = find_libraries(root)
    if not libraries:
        raise ContainerStartError(
            "libcuda.so.1 of the NVIDIA driver is not in the linker's cache of this host",
            hint="install the driver's libraries, then run ldconfig",
        )
    return libraries


def _library_directory(root: Path) -> str:
    """Where an image has its C library, and with it a directory that its linker always searches."""
    own = f"{platform.machine()}-linux-gnu"
    with rootfs.opened(root) as root_fd:
        for name in (f"usr/lib/{own}", f"lib/{own}", "usr/lib64", "lib64", "usr/lib", "lib"):
            try:
                os.close(syscalls.open_in_root(root_fd, f"/{name}/libc.so.6", os.O_PATH))
            except OSError:
                continue
            return f"/{name}"
    return OWN_DIRECTORY


def _make_nodes(gpus: Sequence[GPU]) -> None:
    """Make nodes that are missing after a boot; what fails is told when a container needs them."""
    own = [LOAD_UVM[0], *(f"-c={gpu.minor}" for gpu in gpus)]
    for command in (own, LOAD_UVM):
        try:
            subprocess.run(command, capture_output=True, timeout=COMMAND_TIMEOUT_S, check=True)
        except (OSError, subprocess.SubprocessError) as error:
            log.info("device nodes of GPUs were not made", why=str(error))


def check_gpus(root: Path = Path("/")) -> DoctorCheck:
    """Whether containers can use the GPUs of this host."""
    gpus = find_gpus(root)
    found = ", ".join(gpu.model for gpu in gpus)
    if not gpus:
        if not _has_hardware(root):
            return DoctorCheck(id="gpus", status="info", found="no NVIDIA GPU")
        found = "an NVIDIA GPU, but its driver is not loaded"
        why, fix = "functions with gpu= cannot run here", "install the driver, or modprobe nvidia"
        return DoctorCheck(id="gpus", status="warn", found=found, why=why, fix=fix)
    try:
        find_nodes(root, [gpu.minor for gpu in gpus])
        _need_libraries(root)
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
