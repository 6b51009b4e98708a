"""Device nodes and kernel modules of NVIDIA's driver.

The driver makes no nodes itself: after a boot they are missing until a CUDA program of root has
run. They are made here as libnvidia-container makes them, with the numbers of ``/proc/devices``.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from hostd.errors import ContainerStartError
from hostd.log import get_logger
from hostd.runtime.spec import DeviceNode

log = get_logger(__name__)

COMMON_NODES: Final = ("nvidiactl", "nvidia-uvm")
"""Of the driver; CUDA needs both."""
OPTIONAL_NODES: Final = ("nvidia-uvm-tools", "nvidia-modeset")
MODULES: Final = ("nvidia", "nvidia-uvm", "nvidia-modeset")
"""CUDA needs the second, Vulkan the third."""
COMMAND_TIMEOUT_S: Final = 20.0


def load_modules(names: Sequence[str]) -> None:
    """Load modules that are not blacklisted; what lacks is told when a container needs it."""
    try:
        command = ["modprobe", "--use-blacklist", "--all", *names]
        subprocess.run(command, capture_output=True, timeout=COMMAND_TIMEOUT_S, check=True)
    except (OSError, subprocess.SubprocessError) as error:
        log.info("modules of the NVIDIA driver were not loaded", why=str(error))


def driver_numbers(root: Path, minors: Sequence[int]) -> dict[str, int]:
    """The device numbers that the loaded modules answer to, by the names of their nodes."""
    characters = _read(root / "proc/devices").partition("Block devices")[0]
    majors = {name: int(major) for major, name in re.findall(r"(\d+) (\S+)", characters)}
    found = {}
    if major := majors.get("nvidia-frontend") or majors.get("nvidia"):
        own = {f"nvidia{minor}": minor for minor in minors}
        for name, minor in {**own, "nvidiactl": 255, "nvidia-modeset": 254}.items():
            found[name] = os.makedev(major, minor)
    if major := majors.get("nvidia-uvm"):
        found |= {"nvidia-uvm": os.makedev(major, 0), "nvidia-uvm-tools": os.makedev(major, 1)}
    return found


def make_nodes(root: Path, minors: Sequence[int]) -> None:
    """Make the nodes that are missing, or have the numbers of a module that was loaded before."""
    numbers = driver_numbers(root, minors)
    if numbers and "nvidia-uvm" not in numbers and root == Path("/"):
        load_modules(MODULES[1:])
        numbers = driver_numbers(root, minors)
    options = dict(re.findall(r"DeviceFile(\w+): (\d+)", _read(root / "proc/driver/nvidia/params")))
    for name, number in numbers.items():
        path = root / "dev" / name
        if _number(path) == number:
            continue
        try:
            path.unlink(missing_ok=True)
            os.mknod(path, stat.S_IFCHR, number)
            os.chown(path, int(options.get("UID", 0)), int(options.get("GID", 0)))
            path.chmod(int(options.get("Mode", 0o666)))
        except OSError as error:
            log.warning("device node not made", path=str(path), why=error.strerror)


def find_nodes(root: Path, minors: Sequence[int]) -> list[DeviceNode]:
    """The nodes with which a container uses the GPUs with these numbers.

    Raises:
        ContainerStartError: one that CUDA needs is missing, and the driver tells no number for it.
    """
    needed = (*(f"nvidia{minor}" for minor in minors), *COMMON_NODES)
    numbers, nodes = driver_numbers(root, minors), []
    for name in (*needed, *OPTIONAL_NODES):
        if number := numbers.get(name) or _number(root / "dev" / name):
            nodes.append(_node(f"/dev/{name}", number))
        elif name in needed:
            raise ContainerStartError(
                f"/dev/{name} of the NVIDIA driver is missing on this host",
                hint=f"run modprobe -a {' '.join(MODULES[:2])} as root; hostd doctor checks it",
            )
    return nodes


def render_nodes(root: Path, address: str) -> list[DeviceNode]:
    """The DRM nodes for rendering of the GPU at a PCI address; not those that drive a screen."""
    names = (each.name for each in (root / "sys/bus/pci/devices" / address).glob("drm/renderD*"))
    numbers = {f"/dev/dri/{name}": _number(root / "dev/dri" / name) for name in names}
    return [_node(path, number) for path, number in numbers.items() if number]


def _node(path: str, number: int) -> DeviceNode:
    return DeviceNode(path=path, major=os.major(number), minor=os.minor(number))


def _number(path: Path) -> int | None:
    with contextlib.suppress(OSError):
        status = path.stat()
        if stat.S_ISCHR(status.st_mode):
            return status.st_rdev
    return None


def _read(path: Path) -> str:
    try:
        return path.read_text()
    except OSError:
        return ""
