"""The files of a host with NVIDIA GPUs, in a directory: what its driver and its packages leave."""

from __future__ import annotations

import json
import os
import platform
import stat
import struct
import subprocess
from collections.abc import Sequence
from pathlib import Path

INFORMATION = """Model: \t\t {model}
IRQ:   \t\t 31
GPU UUID: \t {uuid}
Video BIOS: \t 96.00.5e.00.01
Bus Type: \t PCIe
DMA Size: \t 47 bits
DMA Mask: \t 0x7fffffffffff
Bus Location: \t {address}
Device Minor: \t {minor}
GPU Excluded:\t No
"""
VERSION = (
    "NVRM version: NVIDIA UNIX Open Kernel Module for x86_64  {}  Release Build\n"
    "GCC version:  gcc version 12.2.0 (Debian 12.2.0-14) \n"
)
LIBRARIES = f"usr/lib/{platform.machine()}-linux-gnu"


def gpu_uuid(minor: int) -> str:
    """Return the UUID of the GPU with this number.

    Each worker of pytest has its own, because a simulated driver sees all processes of the machine.
    """
    worker = os.environ.get("PYTEST_XDIST_WORKER", "").removeprefix("gw")
    return f"GPU-00000000-0000-0000-{worker:0>4}-{minor:012}"


def add_gpus(root: Path, models: Sequence[str], first: int = 0) -> None:
    """What /proc tells when the driver is loaded. The UUIDs are numbered from ``first``."""
    for minor, model in enumerate(models):
        address = f"0000:{minor + 1:02x}:00.0"
        directory = root / "proc/driver/nvidia/gpus" / address
        directory.mkdir(parents=True)
        facts = {
            "model": model,
            "uuid": gpu_uuid(first + minor),
            "address": address,
            "minor": minor,
        }
        (directory / "information").write_text(INFORMATION.format(**facts))


def add_nodes(root: Path, numbers: dict[str, int]) -> None:
    """Device nodes that do no harm: those of major 1, such as /dev/null; needs root."""
    (root / "dev").mkdir(exist_ok=True)
    for name, minor in numbers.items():
        os.mknod(root / "dev" / name, 0o666 | stat.S_IFCHR, os.makedev(1, minor))


def add_devices(root: Path, uvm_major: int = 511) -> None:
    """The numbers of the driver's modules, as /proc/devices tells them."""
    (root / "dev").mkdir(exist_ok=True)
    listed = f"195 nvidia\n195 nvidia-modeset\n195 nvidiactl\n{uvm_major} nvidia-uvm\n"
    (root / "proc/devices").write_text(f"Character devices:\n{listed}\nBlock devices:\n  7 loop\n")


def build_library(path: Path, soname: str, code: str = "") -> None:
    """A real shared library."""
    path.parent.mkdir(parents=True, exist_ok=True)
    command = ["cc", "-shared", "-nostdlib", f"-Wl,-soname,{soname}", "-o", path, "-xc", "-"]
    subprocess.run(command, input=code, text=True, check=True, timeout=60)


def build_libcuda(directory: Path, version: str, branches: Sequence[int] | None = None) -> None:
    """A libcuda that tells its major version; ``branches`` are those of its compatibility note."""
    code = f"int major(void) {{ return {version.partition('.')[0]}; }}\n"
    if branches is not None:
        fields = {"format": 1, "CUDA version": "13.0", "driver": branches, "device": [1, 2]}
        text = json.dumps(fields, separators=(",", ":")).encode() + b"\0"
        note = struct.pack("<III20s", 19, len(text), 0, b"NVIDIA Corporation") + text
        data = ",".join(map(str, note + bytes(-len(note) % 4)))
        section = '.pushsection .note.cuda.fwd_compatibility,\\"a\\",%note'
        code += f'__asm__("{section}; .balign 4; .byte {data}; .popsection");\n'
    build_library(directory / f"libcuda.so.{version}", "libcuda.so.1", code)
    (directory / "libcuda.so.1").symlink_to(f"libcuda.so.{version}")


def add_driver_library(root: Path, version: str = "570.10") -> None:
    """A real library called libcuda, and the linker's cache that has it."""
    build_libcuda(root / LIBRARIES, version)
    (root / "etc").mkdir(exist_ok=True)
    (root / "etc/ld.so.conf").write_text(f"/{LIBRARIES}\n")
    subprocess.run(["ldconfig", "-r", str(root)], check=True, timeout=20)


def add_whole_driver(root: Path, version: str = "570.10") -> None:
    """libcuda and one of each other kind of file that the driver's packages have."""
    for name, soname in {
        f"libGLX_nvidia.so.{version}": "libGLX_nvidia.so.0",
        f"libEGL_nvidia.so.{version}": "libEGL_nvidia.so.0",
        f"libnvidia-opencl.so.{version}": "libnvidia-opencl.so.1",
        f"libnvidia-allocator.so.{version}": "libnvidia-allocator.so.1",
        f"libnvidia-gpucomp.so.{version}": f"libnvidia-gpucomp.so.{version}",
        f"vdpau/libvdpau_nvidia.so.{version}": "libvdpau_nvidia.so.1",
        "libnvidia-nvvm70.so.4": "libnvidia-nvvm70.so.4",
        "libnvidia-egl-gbm.so.1.1.2": "libnvidia-egl-gbm.so.1",
        "libnvidia-container.so.1.17.0": "libnvidia-container.so.1",
        "libnvidia-ml.so.1.2": "libnvidia-old.so.1",
    }.items():
        build_library(root / LIBRARIES / name, soname)
    for name, text in {
        "usr/share/glvnd/egl_vendor.d/10_nvidia.json": _icd("libEGL_nvidia.so.0"),
        "usr/share/glvnd/egl_vendor.d/50_mesa.json": _icd("libEGL_mesa.so.0"),
        "usr/share/vulkan/icd.d/nvidia_icd.json": _icd("/usr/lib64/libGLX_nvidia.so.0"),
        "etc/OpenCL/vendors/nvidia.icd": "/usr/lib64/libnvidia-opencl.so.1\n",
        "usr/share/nvidia/nvoptix.bin": "weights",
        "proc/driver/nvidia/version": VERSION.format(version),
    }.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    add_driver_library(root, version)


def _icd(library: str) -> str:
    return json.dumps({"file_format_version": "1.0.0", "ICD": {"library_path": library}}, indent=4)


def build_nvml(directory: Path) -> Path:
    """A library that answers as NVML does: see ``nvml.c``."""
    library, source = directory / "libnvidia-ml.so.1", Path(__file__).with_name("nvml.c")
    command = ["cc", "-shared", "-fPIC", f'-DDIRECTORY="{directory}"', "-o", library, source]
    subprocess.run(command, check=True, timeout=60)
    return library


def set_gpu(directory: Path, gpu_id: str, *, compute=(), graphics=(), **facts: int) -> None:
    """What the library there says of a GPU; a process is its pid, its MiB and its percent."""
    lines = [(word, value, 0, 0) for word, value in facts.items()]
    lines += [("compute", *each) for each in compute] + [("graphics", *each) for each in graphics]
    (directory / "new").write_text("".join(" ".join(map(str, each)) + "\n" for each in lines))
    (directory / "new").replace(directory / gpu_id)


def with_driver(
    root: Path, models: Sequence[str], version: str = "570.10", first: int = 0
) -> list[str]:
    """Runs a program in a mount namespace where this machine has such GPUs; needs root.

    Without models its driver is not loaded yet: ``add_gpus`` does that.
    """
    (root / "proc/driver").mkdir(parents=True)
    add_gpus(root, models, first)
    own = {f"nvidia{minor}": 5 for minor in range(len(models) or 1)}
    add_nodes(root, {**own, "nvidiactl": 7, "nvidia-uvm": 8})
    add_driver_library(root, version)
    script = """
        mkdir -p "$0/whole" && mount -t proc none "$0/whole"  # User namespaces need one uncovered.
        mount --bind "$0/proc/driver" /proc/driver
        ldconfig -X -C "$0/cache" "$0"/usr/lib/* && mount --bind "$0/cache" /etc/ld.so.cache
        mkdir -p "$0/all" && mount -t tmpfs none "$0/all" && cp -ax /dev/. "$0/dev/." "$0/all"
        mount --move "$0/all" /dev
        exec "$@"
    """
    return ["unshare", "--mount", "sh", "-ec", script, str(root)]
