"""The address of a bridge that hostd 0.2.0 made has no label, and containers outlive an upgrade."""

from __future__ import annotations

import socket
from ipaddress import IPv4Interface

from hostd.runtime.network import rtnetlink


def add_missing_label(
    outside: rtnetlink.RouteSocket, index: int, gateway: IPv4Interface, label: str
) -> None:
    """Label the address of a bridge that is in use. One system call replaces the address."""
    try:
        socket.if_nametoindex(label)
    except OSError:
        unlabelled = rtnetlink.delete_address(index, gateway)
        outside.run([unlabelled, *rtnetlink.add_labelled_address(index, gateway, label)])
