"""The architectures of processors. hostd names them as ``uname -m`` does."""

from __future__ import annotations

import platform
from pathlib import Path

X86_64, AARCH64 = "x86_64", "aarch64"
OF_HOSTS = (X86_64, AARCH64)
"""hostd runs on these."""
ELF_HEADER_BYTES = 20
_OCI_NAMES = {X86_64: "amd64", AARCH64: "arm64", "armv7l": "arm", "i686": "386"}
# A program for 32 bits counts for the processors of 64 bits that can run it.
_OF_OCI_NAMES = {"amd64": X86_64, "386": X86_64, "arm64": AARCH64, "arm": AARCH64}
_OF_ELF_MACHINES = {
    3: X86_64,
    62: X86_64,
    40: AARCH64,
    183: AARCH64,
    21: "ppc64le",
    22: "s390x",
    243: "riscv64",
}
_BINFMT = Path("/proc/sys/fs/binfmt_misc")


def own() -> str:
    """Return the architecture of this machine."""
    return platform.machine()


def oci_name(architecture: str) -> str:
    """Return what registries and Dockerfiles call an architecture."""
    return _OCI_NAMES.get(architecture, architecture)


def of_oci_name(name: str) -> str:
    """Return the architecture that runs the images which a registry calls so."""
    return _OF_OCI_NAMES.get(name, name)


def of_program(head: bytes) -> str:
    """Return the architecture that runs a file which begins so, or "" for a script or data."""
    if len(head) < ELF_HEADER_BYTES or not head.startswith(b"\x7fELF"):
        return ""
    return _OF_ELF_MACHINES.get(
        int.from_bytes(head[18:20], "big" if head[5] == 2 else "little"), ""
    )


def emulated(directory: Path = _BINFMT) -> tuple[str, ...]:
    """Return the architectures whose programs QEMU runs here, also inside containers."""
    found = []
    for name in sorted(set(_OF_ELF_MACHINES.values())):
        try:
            state, *lines = (directory / f"qemu-{name}").read_text().splitlines()
        except OSError, ValueError:
            continue
        # Without the flag F, the kernel would look for QEMU in the container's own files.
        if state == "enabled" and any(each.startswith("flags:") and "F" in each for each in lines):
            found.append(name)
    return tuple(found)
