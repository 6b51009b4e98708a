"""Switches IPv4 forwarding on for containers without making the host a router.

The kernel has one switch for all interfaces. When hostd is the program that switches it on, it
first loads a guard: an nft table that drops every forwarded packet that does not belong to a
container or a virtual machine. A host on which forwarding was on already is left as it is.

All daemons of a machine share the guard, and the last one to stop removes it. A file in the run
directory records that the guard is needed, because ``nft flush ruleset`` may remove the table while
no daemon runs.
"""

from __future__ import annotations

import contextlib
import re
from pathlib import Path

from hostd.runtime.firewall.firewall import Nft, unload
from hostd.runtime.network.rtnetlink import RouteSocket

GUARD_TABLE = "hostd_forwarding"
MARKER = "forwarding-is-ours"
IP_FORWARD = Path("/proc/sys/net/ipv4/ip_forward")
ACCEPT_REDIRECTS = Path("/proc/sys/net/ipv4/conf/all/accept_redirects")

OTHER_BRIDGES = ("docker", "virbr", "lxcbr", "lxdbr", "incusbr", "podman", "cni", "mpqemubr")
"""How the bridges of Docker, libvirt, LXC, Incus, Podman and Multipass are named. These programs
find forwarding on when they start after hostd, and their own rules decide what passes."""
_DOCKER_NETWORK = re.compile(r"br-[0-9a-f]{12}")


class IPForwarding:
    """The kernel's switch and its guard. For one thread at a time; methods raise ``OSError``."""

    def __init__(self, nft: Nft, run_dir: Path, *, is_router: bool = False) -> None:
        """``is_router`` is the setting by which the admin asks for forwarding without a guard."""
        self._nft = nft
        self._marker = run_dir / MARKER
        self._is_router = is_router
        self._is_guarded = False
        self._bridges: list[str] = []

    def start(self) -> None:
        """Switch forwarding on, and take over the guard of an earlier or another daemon."""
        if self._is_router:
            self._remove_guard()
        elif self._marker.exists() or self._has_guard():
            self._load_guard()
        self.switch_on()

    def switch_on(self) -> bool:
        """Switch forwarding on, behind the guard; returns whether it was off."""
        if IP_FORWARD.read_text().strip() == "1":
            return False
        if not self._is_router:
            self._load_guard()
        IP_FORWARD.write_text("1")
        return True

    def repair_guard(self, *, has_changed: bool) -> bool:
        """Keep the guard whole and up to date; returns whether another program had removed it.

        Args:
            has_changed: the kernel has reported a change of the table, which may be our own.
        """
        if not self._is_guarded:
            return False
        is_lost = has_changed and not self._has_guard()
        if is_lost or _foreign_bridges() != self._bridges:
            self._load_guard()
        return is_lost

    def end(self) -> None:
        """Switch forwarding off again if hostd switched it on and nothing else needs it."""
        is_ours = self._marker.exists() or self._has_guard()
        tables = self._nft.run("list tables").splitlines()
        has_daemons = any(each.startswith("table inet hostd_") for each in tables)
        if is_ours and not has_daemons and not any(map(_needs_forwarding, _foreign_bridges())):
            redirects = ACCEPT_REDIRECTS.read_text()
            IP_FORWARD.write_text("0")
            ACCEPT_REDIRECTS.write_text(redirects)  # The kernel sets it whenever the switch moves.
            self._remove_guard()
        self._marker.unlink(missing_ok=True)

    def _has_guard(self) -> bool:
        if f"table ip {GUARD_TABLE}" not in self._nft.run("list tables").splitlines():
            return False
        return "counter" in self._nft.run(f"list table ip {GUARD_TABLE}")

    def _load_guard(self) -> None:
        bridges = _foreign_bridges()
        self._marker.touch()
        self._nft.run(guard_commands(bridges))
        self._is_guarded, self._bridges = True, bridges

    def _remove_guard(self) -> None:
        self._nft.run(unload(GUARD_TABLE, family="ip"))
        self._marker.unlink(missing_ok=True)
        self._is_guarded = False


def guard_commands(bridges: list[str]) -> str:
    """Return the nft commands that load the guard on a host that has these bridges."""
    routed = [f"{prefix}*" for prefix in ("hd-", *OTHER_BRIDGES)]
    routed += filter(_DOCKER_NETWORK.fullmatch, bridges)
    accepted = ["ct state established,related", "ct status dnat"]
    accepted += [f'{side} "{name}"' for name in routed for side in ("iifname", "oifname")]
    # With the module br_netfilter, packets that only cross a bridge pass the forward hook too.
    accepted += [f'iifname "{name}" oifname "{name}"' for name in bridges if '"' not in name]
    rules = "".join(f"    {each} accept\n" for each in accepted)
    return f"""{unload(GUARD_TABLE, family="ip")}table ip {GUARD_TABLE} {{
  chain not_a_router {{
    type filter hook forward priority -5; policy accept;
{rules}    counter drop
  }}
}}
"""


def _foreign_bridges() -> list[str]:
    with contextlib.closing(RouteSocket()) as kernel:
        return sorted(e.name for e in kernel.links(kind="bridge") if not e.name.startswith("hd-"))


def _needs_forwarding(bridge: str) -> bool:
    return bridge.startswith(OTHER_BRIDGES) or _DOCKER_NETWORK.fullmatch(bridge) is not None
