"""What a container has of its host by the administrator's leave: network, InfiniBand devices."""

from __future__ import annotations

import os
import socket
import stat
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path

from hostd.config import RuntimeConfig
from hostd.errors import PermissionDeniedError
from hostd.model.gangs import HOST_NETWORK, RDMA
from hostd.runtime.spec import ContainerSpec, DeviceNode

RDMA_TARGET = "/dev/infiniband"
RDMA_NODES = ("uverbs*", "rdma_cm")
"""Not ``umad`` and ``issm``, with which a container could manage the fabric."""


def rdma_devices(config: RuntimeConfig) -> list[DeviceNode]:
    """Those that containers may have."""
    if not config.rdma_devices:
        return []
    paths = (path for name in RDMA_NODES for path in sorted(Path(config.rdma_devices).glob(name)))
    return [
        DeviceNode(
            path=f"{RDMA_TARGET}/{name}", major=os.major(s.st_rdev), minor=os.minor(s.st_rdev)
        )
        for name, s in ((path.name, path.stat()) for path in paths)
        if stat.S_ISCHR(s.st_mode)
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
