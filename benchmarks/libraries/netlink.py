"""A container's network namespace is made and connected with our netlink code, and with pyroute2.

Everything happens in namespaces of this process, so the machine's network does not change.
"""

from __future__ import annotations

import itertools
import os
import socket
from collections.abc import Callable
from contextlib import ExitStack, closing
from ipaddress import IPv4Address, IPv4Interface
from typing import Any

from pyroute2 import IPRoute

from benchmarks.libraries.compare import compare, import_cost
from hostd.runtime import syscalls
from hostd.runtime.network import rtnetlink

ADDRESS, GATEWAY, MTU = IPv4Interface("192.0.2.2/24"), IPv4Address("192.0.2.1"), 1500


def _namespace() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


def measure() -> dict[str, Any]:
    """Send the requests of ``netns.py``, which gives each container a veth and a default route."""
    figures: dict[str, Any] = {"import": import_cost("pyroute2")}
    names = (f"veth{number}" for number in itertools.count())
    with ExitStack() as stack:
        stack.callback(os.close, home := _namespace())
        syscalls.unshare(syscalls.CLONE_NEWNET)
        stack.callback(syscalls.setns, home, syscalls.CLONE_NEWNET)
        outside = stack.enter_context(closing(rtnetlink.RouteSocket()))
        library_outside = stack.enter_context(IPRoute())
        library_outside.get_links()  # It opens its socket at the first request.
        outside.run([rtnetlink.new_bridge("bridge", mtu=MTU, mac=b"\2\0\0\0\0\1")])
        bridge = socket.if_nametoindex("bridge")

        def ours(fd: int) -> None:
            with closing(rtnetlink.RouteSocket()) as inside:
                inside.run([rtnetlink.set_up(1)])
                name = next(names)
                outside.run(
                    [
                        rtnetlink.new_veth(
                            name, peer="eth0", peer_netns_fd=fd, bridge=bridge, mtu=MTU
                        )
                    ]
                )
                index = socket.if_nametoindex("eth0")
                address, up = rtnetlink.add_address(index, ADDRESS), rtnetlink.set_up(index)
                inside.run([address, up, rtnetlink.add_default_route(GATEWAY)])

        def library(fd: int) -> None:
            with IPRoute() as inside:
                inside.link("set", index=1, state="up")
                peer = {"ifname": "eth0", "mtu": MTU, "net_ns_fd": fd}
                library_outside.link(
                    "add", ifname=next(names), kind="veth", peer=peer, master=bridge, mtu=MTU
                )
                index = socket.if_nametoindex("eth0")
                inside.addr("add", index=index, address=str(ADDRESS.ip), prefixlen=24)
                inside.link("set", index=index, state="up")
                inside.route("add", dst="default", gateway=str(GATEWAY))

        def make(connect: Callable[[int], None]) -> None:
            syscalls.unshare(syscalls.CLONE_NEWNET)
            stack.callback(os.close, fd := _namespace())
            connect(fd)

        stack.callback(os.close, _namespace())
        figures["namespace"] = compare(lambda: make(ours), lambda: make(library), 10)
        figures["list 102 links"] = compare(
            outside.links, lambda: list(library_outside.get_links()), 2
        )
    return figures
