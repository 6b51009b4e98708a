"""Puts NVIDIA's driver into a container's root: what the toolkit's hooks do, without a hook.

Libraries are bound beside the image's C library, where its linker looks without a cache or a
variable that programs may clear. Links, vendor files and the linker's cache are files of the
container's writable layer, so ``ldconfig`` and package managers work in it; layers leave them out.
"""

from __future__ import annotations

import contextlib
import os
import platform
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from hostd.errors import ContainerStartError
from hostd.model import GPU
from hostd.runtime import syscalls
from hostd.runtime.gpu import cuda_compat
from hostd.runtime.gpu.nvidia_driver import Driver
from hostd.runtime.oci import linker_cache, rootfs
from hostd.runtime.oci.linker_cache import Entry, LinkerCache
from hostd.runtime.spec import BindMount, ContainerSpec

OWN_DIRECTORY: Final = "/usr/local/nvidia/lib64"
"""For libraries in images whose C library lies elsewhere (Nix)."""
COMPAT_CONFIGURATION: Final = "/etc/ld.so.conf.d/00-compat-hostd.conf"
"""Keeps the image's newer libcuda first when ``ldconfig`` runs in the container."""
PROFILE: Final = "/etc/nvidia/nvidia-application-profiles-rc.d/10-container.conf"
"""Tells EGL and Vulkan which GPUs are the container's."""


def with_driver(spec: ContainerSpec, driver: Driver, gpus: Sequence[GPU]) -> ContainerSpec:
    """The same container with the driver's files; blocking. Its root must be mounted.

    Raises:
        ContainerStartError: the image has something else where one of them belongs.
    """
    if spec.has_host_system or spec.has_driver:
        return spec
    env, binds, links = dict(spec.env), dict(driver.files), {}
    written = {**driver.vendor_files, PROFILE: _profile(gpus)}
    with rootfs.opened(spec.rootfs) as root_fd:
        directory = _library_directory(root_fd)
        for name, file in driver.libraries.items():
            if name == file.name:
                binds[f"{directory}/{name}"] = file
            else:
                links[f"{directory}/{name}"] = "../" * name.count("/") + file.name
        compat = cuda_compat.compat_libraries(root_fd, driver.version, [gpu.model for gpu in gpus])
        compat_directory = cuda_compat.directory_of(root_fd) if compat else ""
        if directory == OWN_DIRECTORY:
            paths = (compat_directory, directory, env.get("LD_LIBRARY_PATH"))
            env["LD_LIBRARY_PATH"] = ":".join(filter(None, paths))
        else:
            cached = [f"{compat_directory}/{name}" for name in compat]
            cached += [f"{directory}/{name}" for name in driver.libraries if "/" not in name]
            written[linker_cache.PATH] = _cache_with(root_fd, cached)
            if compat:
                written[COMPAT_CONFIGURATION] = f"{compat_directory}\n".encode()
        placed: dict[str, str | bytes] = {**links, **written}
        for path, content in placed.items():
            rootfs.place(root_fd, path, content, owner=spec.first_id)
    mounts = [BindMount(source=file, target=target) for target, file in binds.items()]
    mounts, written_paths = [*spec.mounts, *mounts], [*spec.placed, *placed]
    return replace(spec, env=env, mounts=mounts, placed=written_paths, has_driver=True)


def with_own_profile(spec: ContainerSpec, gpus: Sequence[GPU], directory: Path) -> ContainerSpec:
    """Cover the profile in a borrowed root with one for the container's own GPUs. Blocks."""
    file = directory / "-".join(str(gpu.minor) for gpu in gpus)
    if not file.exists():
        directory.mkdir(exist_ok=True)
        directory.chmod(0o711)
        partial = directory / spec.id
        partial.write_bytes(_profile(gpus))
        partial.chmod(0o644)
        with contextlib.suppress(FileExistsError):
            file.hardlink_to(partial)
        partial.unlink()
    return replace(spec, mounts=[*spec.mounts, BindMount(source=file, target=PROFILE)])


def _library_directory(root_fd: int) -> str:
    """Where an image has its C library, and with it a directory that its linker always searches."""
    own = f"{platform.machine()}-linux-gnu"
    for name in (f"usr/lib/{own}", f"lib/{own}", "usr/lib64", "lib64", "usr/lib", "lib"):
        try:
            os.close(syscalls.open_in_root(root_fd, f"/{name}/libc.so.6", os.O_PATH))
        except OSError:
            continue
        return f"/{name}"
    return OWN_DIRECTORY


def _cache_with(root_fd: int, paths: Sequence[str]) -> bytes:
    """The image's linker cache with these libraries first: Triton looks for libcuda there."""
    try:
        with rootfs.opened_file(root_fd, linker_cache.PATH) as fd:
            cache = LinkerCache.parse(os.read(fd, linker_cache.BYTES_MAX))
    except FileNotFoundError, ValueError:
        cache = LinkerCache()  # The linker has no use for that file either.
    except OSError as error:
        raise ContainerStartError(
            f"{linker_cache.PATH} of the image cannot be read: {error.strerror}"
        ) from error
    flags = linker_cache.FLAGS[platform.machine()]
    encoded = map(os.fsencode, paths)
    return cache.with_first(Entry(os.path.basename(each), each, flags) for each in encoded).encode()


def _profile(gpus: Sequence[GPU]) -> bytes:
    """An application profile of the driver: JSON, in which numbers may be hexadecimal."""
    settings = f'["EGLVisibleDGPUDevices", {sum(1 << gpu.minor for gpu in gpus):#x}]'
    return (
        f'{{"profiles": [{{"name": "hostd", "settings": {settings}}}],'
        ' "rules": [{"pattern": [], "profile": "hostd"}]}\n'
    ).encode()
