"""Gangs: containers that start together, each with a *rank*, and have a network of their own."""

from __future__ import annotations

import hashlib
from typing import Literal

from msgspec import Struct

from hostd.ids import ContainerId, HostId

MASTER_PORT = 29_500
"""PyTorch's default."""
HOST_PORTS = range(20_000, 29_000)
"""Of which a gang on the hosts' network has one in its place; below the kernel's own choices."""

HOST_NETWORK, RDMA = "runtime.host_network", "runtime.rdma_devices"
"""The settings by which a host gives leave."""

GangNetwork = Literal["own", "host"]
"""host: the ranks are in the network namespaces of their hosts."""
GangEnd = Literal["all", "rank0"]
"""Whose success ends a gang. A failure of any rank ends it in both cases."""


class Member(Struct, frozen=True, array_like=True):
    """One rank of a gang."""

    container_id: ContainerId
    host_id: HostId
    address: str
    """Of its host, without a port; empty on a host that is in no cluster."""


class Gang(Struct, frozen=True, array_like=True):
    """The ranks of one start. Each host works out the whole network from this."""

    id: str
    """``cu-…``."""
    members: tuple[Member, ...]
    network: GangNetwork = "own"

    def rank_of(self, container_id: str) -> int:
        """The place of a member."""
        return [each.container_id for each in self.members].index(ContainerId(container_id))

    @property
    def master_port(self) -> int:
        """A port that is free at rank 0."""
        if self.network == "own":
            return MASTER_PORT
        return HOST_PORTS[int.from_bytes(digest(self.id)[:4], "big") % len(HOST_PORTS)]


def digest(text: str) -> bytes:
    """Bytes that all hosts derive alike from an id."""
    return hashlib.sha256(text.encode()).digest()


def needs_of(network: GangNetwork, *, rdma: bool) -> tuple[str, ...]:
    """The settings that the hosts of such work must have."""
    return (HOST_NETWORK, RDMA) if rdma else (HOST_NETWORK,) if network == "host" else ()


def rank_address(rank: int, family: int) -> str:
    """In the gang's own network; the range of IPv4 is routed nowhere (RFC 2544)."""
    return f"198.19.0.{rank + 1}" if family == 4 else f"fd68:6f73:7464::{rank + 1:x}"


def rank_name(rank: int) -> str:
    """The host name of a rank, which resolves in all containers of its gang."""
    return f"rank{rank}"
