"""The gate: two IPsec policies that drop what containers send unless the nft table has marked it.

Policies (ip-xfrm(8)) are no part of netfilter, so ``nft flush ruleset`` leaves them, and they need
no process. Without the table no packet has a mark: this host and everything behind it stay closed.
The policy for this host is asked after the input hook, the one for forwarding before the forward
hook. Both drop silently, so TCP goes on where it was once the table is back.

A routing rule cannot do this: it would have to stand before the rule for local addresses, and ARP
carries no mark. A tc filter runs before the table can mark.

Structures are those of ``linux/xfrm.h``.
"""

from __future__ import annotations

import ipaddress
import socket
import struct
from contextlib import closing
from pathlib import Path

from hostd.runtime.firewall.firewall import MARK_FORWARD, MARK_TO_HOST
from hostd.runtime.naming import Names
from hostd.runtime.network.rtnetlink import Message, RouteSocket

_NETLINK_XFRM = 6
_NEW_POLICY, _DELETE_POLICY, _GET_POLICY = 0x13, 0x14, 0x15
_IN, _FORWARD = 0, 2
_BLOCK = 1
_ATTRIBUTE_MARK = 21
_NO_LIMIT = 2**64 - 1
_MARKS = {_IN: MARK_TO_HOST, _FORWARD: MARK_FORWARD}

_SELECTOR = struct.Struct("=16x16s8xHxB12x")
"""Source address, family, length of the source's prefix."""
_POLICY = struct.Struct("=4Q64xIIBB6x")
"""After a selector: limits of bytes and packets, priority, index, direction, action."""
_POLICY_ID = struct.Struct("=IB3x")
"""After a selector: index, direction."""
_ANY = bytes(_SELECTOR.size)


def ensure_gate(names: Names, pool: ipaddress.IPv4Network) -> bool:
    """Put the gate before a pool of addresses; returns whether a part of it was missing.

    Raises:
        OSError: the kernel has no IPsec policies.
    """
    selector = _SELECTOR.pack(pool.network_address.packed, socket.AF_INET, pool.prefixlen)
    was_missing = False
    with closing(RouteSocket(_NETLINK_XFRM)) as kernel:
        for direction in _MARKS:
            index = _index(names, direction)
            # Found one way only, it is what a dead daemon left: with another pool, or another tag.
            ways = ((_ANY, index, direction), (selector, 0, direction))
            if all(_ask(kernel, _GET_POLICY, *way) for way in ways):
                continue
            for way in ways:
                _ask(kernel, _DELETE_POLICY, *way)
            policy = _POLICY.pack(*[_NO_LIMIT] * 4, 0, index, direction, _BLOCK)
            body = selector + policy + _unmarked(direction)
            kernel.run([Message(_NEW_POLICY, 0, body, f"IPsec policy for {pool}")])
            was_missing = True
    return was_missing


def remove_gate(names: Names) -> None:
    """Remove the gate of a run directory, whether it is there or not."""
    try:
        kernel = RouteSocket(_NETLINK_XFRM)
    except OSError:
        return  # This kernel has no policies, so it has none of ours.
    with closing(kernel):
        for direction in _MARKS:
            _ask(kernel, _DELETE_POLICY, _ANY, _index(names, direction), direction)


def subject_to_gate(bridge: str) -> None:
    """Let nothing from a bridge get around the gate, which knows IPv4 only."""
    for setting, value in (
        (f"ipv4/conf/{bridge}/disable_policy", "0"),
        (f"ipv6/conf/{bridge}/disable_ipv6", "1"),
    ):
        path = Path("/proc/sys/net", setting)
        if path.exists():
            path.write_text(value)


def are_policies_ignored() -> bool:
    """Whether this host has switched IPsec policies off for all interfaces."""
    return Path("/proc/sys/net/ipv4/conf/all/disable_policy").read_text().strip() != "0"


def _index(names: Names, direction: int) -> int:
    """The number of a policy: the tag, and in the lowest three bits the direction."""
    return int(names.tag, 16) << 3 | direction


def _unmarked(direction: int) -> bytes:
    """The attribute that makes a policy one for packets without the direction's mark."""
    return struct.pack("=HHII", 12, _ATTRIBUTE_MARK, 0, _MARKS[direction])


def _ask(kernel: RouteSocket, kind: int, selector: bytes, index: int, direction: int) -> bool:
    """Get or delete a policy, by index or with index 0 by selector; whether there was one."""
    body = selector + _POLICY_ID.pack(index, direction) + _unmarked(direction)
    try:
        kernel.run([Message(kind, 0, body, "IPsec policy")])
    except FileNotFoundError:
        return False
    return True
