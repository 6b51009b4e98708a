"""What a container has of its host by the administrator's leave: network, InfiniBand devices."""

from __future__ import annotations

import os
import posixpath
import socket
import stat
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path

from hostd.config import RuntimeConfig
from hostd.errors import PermissionDeniedError
from hostd.model.gangs import HOST_NETWORK, RDMA
from hostd.runtime import syscalls
from hostd.runtime.oci import rootfs
from hostd.runtime.spec import ContainerSpec, DeviceNode

RDMA_TARGET = "/dev/infiniband"
RDMA_NODES = ("uverbs*", "rdma_cm")
"""Not ``umad`` and ``issm``, with which a container could manage the fabric."""
PROVIDERS_DIRECTORY = "etc/libibverbs.d"
"""Below the prefix of libibverbs, it has a file that names each driver to load (rdma-core)."""
PROVIDER_VARIABLES = ("RDMAV_DRIVERS", "IBV_DRIVERS")
NO_PROVIDERS = (
    "warning: the image has no RDMA providers, which are the drivers for the cards, and without"
    " them NCCL uses TCP; install ibverbs-providers in it, for example with --apt"
)


def rdma_devices(config: RuntimeConfig) -> list[DeviceNode]:
    """Those that containers may have."""
    return _nodes(Path(config.rdma_devices), mode=0) if config.rdma_devices else []


def rdma_devices_of_logins(config: RuntimeConfig) -> list[DeviceNode]:
    """Those for jobs that run as a Unix user: without the setting, what any login may open."""
    return rdma_devices(config) or _nodes(Path(RDMA_TARGET), mode=stat.S_IROTH | stat.S_IWOTH)


def _nodes(directory: Path, *, mode: int) -> list[DeviceNode]:
    paths = (path for name in RDMA_NODES for path in sorted(directory.glob(name)))
    return [
        DeviceNode(
            path=f"{RDMA_TARGET}/{name}", major=os.major(s.st_rdev), minor=os.minor(s.st_rdev)
        )
        for name, s in ((path.name, path.stat()) for path in paths)
        if stat.S_ISCHR(s.st_mode) and s.st_mode & mode == mode
    ]


def offered(config: RuntimeConfig) -> list[str]:
    """The settings by which this host gives leave."""
    return [HOST_NETWORK] * config.host_network + [RDMA] * bool(rdma_devices(config))


def with_access(
    spec: ContainerSpec, needs: Collection[str], config: RuntimeConfig
) -> ContainerSpec:
    """The container, with what these settings give.

    Raises:
        PermissionDeniedError: this host does not have one of them.
    """
    if lacking := sorted(set(needs) - set(offered(config))):
        raise PermissionDeniedError(f"its host does not have {' and '.join(lacking)}")
    if HOST_NETWORK in needs:
        spec = replace(spec, network="host", hostname=spec.hostname or socket.gethostname())
    return replace(spec, devices=[*spec.devices, *rdma_devices(config)]) if RDMA in needs else spec


def has_rdma_providers(spec: ContainerSpec) -> bool:
    """Return whether libibverbs would find a driver in a container's root. This blocks."""
    if any(spec.env.get(name) for name in PROVIDER_VARIABLES):
        return True
    # An environment of conda has its own libibverbs, whose prefix is the one of its programs.
    on_path = (posixpath.dirname(each.rstrip("/")) for each in spec.env.get("PATH", "").split(":"))
    with rootfs.opened(spec.rootfs) as root_fd:
        return any(_has_driver_file(root_fd, each) for each in {"/", "/usr/local", *on_path})


def _has_driver_file(root_fd: int, prefix: str) -> bool:
    path = posixpath.join(prefix, PROVIDERS_DIRECTORY)
    try:
        directory = syscalls.open_in_root(root_fd, path, os.O_RDONLY | os.O_DIRECTORY)
    except OSError:
        return False
    try:
        with os.scandir(directory) as entries:
            return any(each.name.endswith(".driver") for each in entries)
    finally:
        os.close(directory)
