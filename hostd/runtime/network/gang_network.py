"""The network of a gang: a VXLAN device in each rank's namespace, which knows the others alone.

Each rank has a VXLAN id and a MAC address that follow from its container's id, and fixed entries
for its peers. Nothing is learned or flooded, and no bridge or route of the host is involved: ranks
share no state, and the device ends with its namespace.

Between two ranks of a host the kernel hands frames over without wrapping them. One that still has
the route of its sender is dropped then, so such ranks send through a veth pair and a bridge.
"""

from __future__ import annotations

import contextlib
import socket
from ipaddress import IPv4Address, IPv4Interface, IPv6Interface
from pathlib import Path
from typing import NamedTuple

from hostd.errors import ContainerStartError
from hostd.model.gangs import Gang, digest, rank_address, rank_name
from hostd.runtime.firewall.firewall import GANG_PORT, GANG_SOURCE_PORTS, Nft
from hostd.runtime.network import rtnetlink
from hostd.runtime.network.netns import INNER_NAME

INTERFACE = "gang0"
_TUNNEL, _BRIDGE, _PORT = "tunnel0", "bridge0", "port0"
HEADER_BYTES = 50
MTU_MAX = 9_000
LOOPBACK = IPv4Address("127.0.0.1")
_IP_MTU = 14


class Underlay(NamedTuple):
    """How this host reaches the hosts of a gang."""

    hosts: tuple[IPv4Address, ...]
    """By rank."""
    mtu: int


def find_underlay(gang: Gang, rank: int) -> Underlay:
    """Resolve the hosts' addresses, as the host of this rank; blocking.

    Raises:
        ContainerStartError: a host has no IPv4 address, or there is no route to it.
    """
    own = gang.members[rank]
    others = {each.host_id: each.address for each in gang.members if each.host_id != own.host_id}
    found, source, mtu = {}, LOOPBACK, MTU_MAX
    for host_id, name in others.items():
        try:
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
                probe.connect((name, GANG_PORT))  # Nothing is sent.
                found[host_id] = IPv4Address(probe.getpeername()[0])
                source = IPv4Address(probe.getsockname()[0])
                mtu = min(mtu, probe.getsockopt(socket.IPPROTO_IP, _IP_MTU) - HEADER_BYTES)
        except OSError as error:
            raise ContainerStartError(
                f"host {name} of its gang cannot be reached by IPv4: {error}"
            ) from None
    found[own.host_id] = (others and _local(own.address)) or source
    return Underlay(tuple(found[each.host_id] for each in gang.members), mtu)


def _local(name: str) -> IPv4Address | None:
    """The address of this host's own name, if others can mean the same by it."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.bind((name, 0))
        if not (address := IPv4Address(probe.getsockname()[0])).is_loopback:
            return address
    return None


def addresses_of(gang: Gang, underlay: Underlay) -> dict[str, str]:
    """The ranks' names with their addresses."""
    is_own = gang.network == "own"
    return {
        rank_name(rank): rank_address(rank, 4) if is_own else str(host)
        for rank, host in enumerate(underlay.hosts)
    }


def _vni(container_id: str) -> int:
    return int.from_bytes(digest(container_id)[:3], "big") or 1


def _mac(container_id: str) -> bytes:
    return b"\x02" + digest(container_id)[3:8]


def _is_alone(gang: Gang, rank: int) -> bool:
    return sum(each.host_id == gang.members[rank].host_id for each in gang.members) == 1


def new_device(gang: Gang, rank: int, underlay: Underlay, netns_fd: int) -> rtnetlink.Message:
    """Sent in the host's namespace, where the device's socket stays."""
    own, is_alone = gang.members[rank].container_id, _is_alone(gang, rank)
    return rtnetlink.new_vxlan(
        INTERFACE if is_alone else _TUNNEL,
        netns_fd=netns_fd,
        mtu=underlay.mtu,
        mac=_mac(own if is_alone else _TUNNEL),
        tunnel=rtnetlink.Tunnel(_vni(own), underlay.hosts[rank], GANG_PORT, GANG_SOURCE_PORTS),
    )


def configure(
    gang: Gang, rank: int, underlay: Underlay, netns_fd: int, gateway: IPv4Address
) -> None:
    """Give the rank its addresses and peers; in its namespace. OSError."""
    own, families = IPv4Interface(f"{rank_address(rank, 4)}/24"), [4]
    with contextlib.closing(rtnetlink.RouteSocket()) as inside:
        tunnel = socket.if_nametoindex(INTERFACE if _is_alone(gang, rank) else _TUNNEL)
        if not _is_alone(gang, rank):
            _bridge(inside, tunnel, _mac(gang.members[rank].container_id), underlay.mtu, netns_fd)
        index = socket.if_nametoindex(INTERFACE)
        inside.run([rtnetlink.add_address(index, own)])
        with contextlib.suppress(FileNotFoundError):  # A kernel without IPv6.
            Path(f"/proc/sys/net/ipv6/conf/{INTERFACE}/disable_ipv6").write_text("0")
            own6 = IPv6Interface(f"{rank_address(rank, 6)}/64")
            inside.run([rtnetlink.without_ipv6(INTERFACE), rtnetlink.add_address6(index, own6)])
            families.append(6)
        inside.run([rtnetlink.set_up(index), rtnetlink.set_default_source(gateway, own.ip)])
        for peer, member in enumerate(gang.members):
            mac, vni = _mac(member.container_id), _vni(member.container_id)
            known = [rtnetlink.add_neighbour(index, rank_address(peer, n), mac) for n in families]
            if peer != rank:
                inside.run([rtnetlink.add_remote(tunnel, mac, underlay.hosts[peer], vni), *known])
    with contextlib.closing(Nft()) as nft:
        nft.run(_rules(own.ip))


def _bridge(
    inside: rtnetlink.RouteSocket, tunnel: int, mac: bytes, mtu: int, netns_fd: int
) -> None:
    inside.run([rtnetlink.new_bridge(_BRIDGE, mtu=mtu, mac=_mac(_BRIDGE))])
    bridge = socket.if_nametoindex(_BRIDGE)
    pair = rtnetlink.new_veth(_PORT, peer=INTERFACE, peer_netns_fd=netns_fd, bridge=bridge, mtu=mtu)
    inside.run([pair, rtnetlink.set_bridge(tunnel, bridge), rtnetlink.set_mac(INTERFACE, mac)])
    inside.run([rtnetlink.set_up(each) for each in (tunnel, bridge, socket.if_nametoindex(_PORT))])


def _rules(own: IPv4Address) -> str:
    """Ray, Dask and others take the source of the default route for the address that they tell
    their peers. So that is the gang's, and is translated on the way out; the host's own
    connections, those of ``hostctl forward``, lead to it."""
    return f"""table ip gang {{
  chain to_internet {{
    type nat hook postrouting priority 100;
    oifname "{INNER_NAME}" ip saddr {own} masquerade
  }}
  chain from_host {{
    type nat hook prerouting priority -100;
    iifname "{INNER_NAME}" dnat to {own}
  }}
  chain sent {{ type filter hook output priority -300; oifname != "{INNER_NAME}" notrack; }}
  chain got {{ type filter hook prerouting priority -300; iifname != "{INNER_NAME}" notrack; }}
}}
"""
