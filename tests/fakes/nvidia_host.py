"""The files of a host with NVIDIA GPUs, in a directory: what its driver and its packages leave."""

from __future__ import annotations

import os
import platform
import stat
import subprocess
from collections.abc import Sequence
from pathlib import Path

INFORMATION = """Model: \t\t {model}
IRQ:   \t\t 31
GPU UUID: \t {uuid}
Video BIOS: \t 96.00.5e.00.01
Bus Type: \t PCIe
Bus Location: \t {address}
Device Minor: \t {minor}
GPU Excluded:\t No
"""


def gpu_uuid(minor: int) -> str:
    """Of the GPU with this number."""
    return f"GPU-00000000-0000-0000-0000-{minor:012}"


def add_gpus(root: Path, models: Sequence[str]) -> None:
    """What /proc tells when the driver is loaded."""
    for minor, model in enumerate(models):
        address = f"0000:{minor + 1:02x}:00.0"
        directory = root / "proc/driver/nvidia/gpus" / address
        directory.mkdir(parents=True)
        facts = {"model": model, "uuid": gpu_uuid(minor), "address": address, "minor": minor}
        (directory / "information").write_text(INFORMATION.format(**facts))


def add_nodes(root: Path, numbers: dict[str, int]) -> None:
    """Device nodes that do no harm: those of major 1, such as /dev/null; needs root."""
    (root / "dev").mkdir(exist_ok=True)
    for name, minor in numbers.items():
        os.mknod(root / "dev" / name, 0o666 | stat.S_IFCHR, os.makedev(1, minor))


def add_driver_library(root: Path, version: str = "570.10") -> None:
    """A real library called libcuda, and the linker's cache that has it."""
    libraries = f"usr/lib/{platform.machine()}-linux-gnu"
    directory = root / libraries
    directory.mkdir(parents=True)
    # A library of glibc without content of its own, whose name is as long.
    content = Path("/", libraries, "libutil.so.1").read_bytes()
    (directory / f"libcuda.so.{version}").write_bytes(
        content.replace(b"libutil.so.1", b"libcuda.so.1")
    )
    (root / "etc").mkdir()
    (root / "etc/ld.so.conf").write_text(f"/{libraries}\n")
    subprocess.run(["ldconfig", "-r", str(root)], check=True, timeout=20)


def build_nvml(directory: Path) -> Path:
    """A library that answers as NVML does: see ``nvml.c``."""
    library, source = directory / "libnvidia-ml.so.1", Path(__file__).with_name("nvml.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True, timeout=60)
    return library


def with_driver(root: Path, models: Sequence[str]) -> list[str]:
    """Runs a program in a mount namespace where this machine has such GPUs; needs root."""
    add_gpus(root, models)
    own = {f"nvidia{minor}": 5 for minor in range(len(models))}
    add_nodes(root, {**own, "nvidiactl": 7, "nvidia-uvm": 8})
    add_driver_library(root)
    script = """
        mkdir "$0/whole" && mount -t proc none "$0/whole"  # User namespaces need one uncovered.
        mount --bind "$0/proc/driver" /proc/driver
        ldconfig -X -C "$0/cache" "$0"/usr/lib/* && mount --bind "$0/cache" /etc/ld.so.cache
        mkdir "$0/all" && mount -t tmpfs none "$0/all" && cp -ax /dev/. "$0/dev/." "$0/all"
        mount --move "$0/all" /dev
        exec "$@"
    """
    return ["unshare", "--mount", "sh", "-ec", script, str(root)]
