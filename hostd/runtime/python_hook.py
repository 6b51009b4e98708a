"""Lets every Python process of a container run ``runner/hub_addresses.py`` when it starts."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Final

from hostd.runner import hub_addresses
from hostd.runtime.oci import rootfs
from hostd.runtime.spec import IMPORT_DIRECTORY, LIB_TARGET, ContainerSpec

_DIRECTORY: Final = f"{LIB_TARGET}/{IMPORT_DIRECTORY}"
AT_PYTHONS_START: Final = Path(hub_addresses.__file__).with_name("plain_site") / "sitecustomize.py"
"""The original of the ``sitecustomize`` in that directory."""
_FILES: Final = {
    f"{_DIRECTORY}/sitecustomize.py": AT_PYTHONS_START.read_bytes(),
    f"{LIB_TARGET}/hostd/runner/hub_addresses.py": Path(hub_addresses.__file__).read_bytes(),
}


def with_hook(spec: ContainerSpec) -> ContainerSpec:
    """Return the container with the hook's directory on its ``PYTHONPATH``."""
    if _DIRECTORY in (paths := spec.env.get("PYTHONPATH", "")).split(":"):
        return spec
    paths = f"{paths}:{_DIRECTORY}" if paths else _DIRECTORY
    return replace(spec, env={**spec.env, "PYTHONPATH": paths})


def with_copied_hook(spec: ContainerSpec) -> ContainerSpec:
    """Copy the hook into a container that does not mount the SDK, as a sandbox. Blocks."""
    with rootfs.opened(spec.rootfs) as root:
        for path, content in _FILES.items():
            rootfs.place(root, path, content)
    return replace(spec, placed=[*spec.placed, LIB_TARGET])
