"""What containers may reach: one nft table per daemon.

Open: the internet through NAT, DNS at the servers of resolv.conf, and the servers that the admin
has opened. Closed, with an immediate refusal so that programs fail at once instead of after
minutes: the metadata address and everything link-local, private ranges (the LAN), loopback,
multicast, every address of this host, other containers, and IPv6. Connections from the host to a
container work, and so do answers.

A container with a ``Limit``, which every sandbox has, is also kept from the opened servers and from
the lab's other hosts, whether their addresses are private or not. Its connections to the site's
proxy are redirected to the daemon's relay.

No server sees a container at a source port below 1024. NFS believes whatever uid a client claims
from such a port, and root in a container could otherwise be any user of the lab there.

The rules match the bridge and the pool, never the uplink: its name changes. They are loaded through
libnftables or, where it is missing, the ``nft`` program, and keep to the syntax of nft 0.9.8.

The table marks what it lets pass, and the gate (``xfrm.py``) drops what has no mark. So a chain
that is missing or empty closes the way; none opens it.
"""

from __future__ import annotations

import ctypes
import functools
import ipaddress
import re
import subprocess
from collections.abc import Iterable, Set
from dataclasses import dataclass

from hostd.errors import InvalidError
from hostd.runtime.network.resolver import Resolver

LIBRARY_MIN = (1, 0, 6)
"""Older ones run as a program: 0.9.8 crashes the process when a used context lists a set."""
NFT_TIMEOUT_S = 60.0
"""The first rules after a boot make the kernel load its modules, on a machine that is busy."""
DENIED_MAX = 4_096
"""Refused destinations that the kernel notes between two looks; more are only refused."""

MARK_TO_HOST = 0x40
"""The bit of a packet's mark with which it may reach this host; set by the rule that accepts it."""
MARK_FORWARD = 0x20
"""The bit with which it gets as far as the forward hook. The rule that accepts it there takes the
bit off, and a packet that still has it does not leave. Tailscale, Kubernetes, Calico and Cilium use
higher bits."""
_ADMIT = f"meta mark set meta mark | {MARK_TO_HOST:#x} accept"
_FORWARD = f"meta mark set meta mark & {0xFFFF_FFFF ^ MARK_FORWARD:#x} accept"
_REFUSE = "reject with icmpx type admin-prohibited"

GANG_PORT = 7_901
"""UDP, of the gangs' networks. While this host has a rank, it takes packets there from the hosts of
its gangs alone, and its containers send none there: they would have its address."""
GANG_SOURCE_PORTS = range(512, 1_024)
"""Which the users of those hosts cannot send from."""

CLOSED_IPV4 = (
    "0.0.0.0/8",
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "224.0.0.0/4",
    "240.0.0.0/4",
)
"""This network, private (RFC 1918), carrier-grade NAT, loopback, link-local with the clouds'
metadata address, multicast, reserved."""
NEVER_OPENED = tuple(
    map(ipaddress.IPv4Network, ("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3"))
)
"""The part of those that no setting opens."""
UNPRIVILEGED_PORTS = "1024-65535"
RELAY_PORT = 491
"""The gateway's port of the relay between sandboxes and the site's proxy. Only root can take it."""


def openable(text: str) -> ipaddress.IPv4Address:
    """An address that may be opened for a container.

    Raises:
        InvalidError: no IPv4 address, or one that stays closed: the clouds' metadata service above
            all, loopback and multicast.
    """
    try:
        address = ipaddress.IPv4Address(text)
    except ValueError as error:
        raise InvalidError(f"address {text!r} to open is not IPv4") from error
    if any(address in network for network in NEVER_OPENED):
        raise InvalidError(f"address {address} is link-local, loopback or multicast: never opened")
    return address


def allowable(text: str) -> ipaddress.IPv4Network:
    """A network that a container with a list of allowed ones may reach.

    Raises:
        InvalidError: no IPv4 network.
    """
    try:
        return ipaddress.IPv4Network(text, strict=False)
    except ValueError as error:
        raise InvalidError(
            f"{text!r} is no IPv4 network such as 198.51.100.0/24: {error}"
        ) from error


class FirewallError(OSError):
    """nft refused a change; the text is its own."""


@dataclass(frozen=True, slots=True)
class Limit:
    """All that one container may reach, as far as it is open to containers at all."""

    networks: tuple[ipaddress.IPv4Network, ...] | None
    """None stands for the whole internet."""
    dns_port: int | None = None
    """Its DNS queries go to this UDP port of the gateway, whichever server they are meant for."""
    given: tuple[ipaddress.IPv4Network, ...] = ()
    """Its user has named these, so ``LabAddresses`` does not close them."""


@dataclass(frozen=True, slots=True)
class Opening:
    """Addresses in closed ranges that all containers may reach."""

    network: ipaddress.IPv4Network
    ports: range | None = None
    """Of TCP and UDP; None opens all of them, and ping."""


@dataclass(frozen=True, slots=True)
class LabAddresses:
    """The addresses that a container with a ``Limit`` does not reach as other containers do."""

    closed: tuple[ipaddress.IPv4Network, ...] = ()
    """The opened servers, the proxy and the hosts."""
    indexes: tuple[Opening, ...] = ()
    """The ports of package indexes at those addresses, which stand in for the internet's."""
    proxies: tuple[Opening, ...] = ()
    """Connections to these ports arrive at ``RELAY_PORT`` instead."""


@dataclass(frozen=True, slots=True)
class Rules:
    """The parameters of the table."""

    table: str
    bridge: str
    pool: ipaddress.IPv4Network
    gateway: ipaddress.IPv4Address
    resolver: Resolver
    openings: tuple[Opening, ...] = ()
    gateway_port: int | None = None
    """The TCP port of the gateway on which the daemon itself serves containers."""
    lab: LabAddresses = LabAddresses()

    def load(self) -> str:
        """Commands that make the table anew, in one transaction."""
        return (
            f"{unload(self.table)}table inet {self.table} {{\n"
            f"{self._sets()}{self._forwarded()}{self._local()}{self._nat()}}}\n"
        )

    def open_addresses(
        self, source: ipaddress.IPv4Address, targets: Iterable[ipaddress.IPv4Address]
    ) -> str:
        """Commands that let one container reach addresses in closed ranges."""
        pairs = ", ".join(f"{source} . {target}" for target in targets)
        return f"add element inet {self.table} opened4 {{ {pairs} }}\n"

    def close_addresses(
        self, source: ipaddress.IPv4Address, targets: Iterable[ipaddress.IPv4Address]
    ) -> str:
        """Commands that undo ``open_addresses``."""
        pairs = ", ".join(f"{source} . {target}" for target in targets)
        return f"delete element inet {self.table} opened4 {{ {pairs} }}\n"

    def limit(self, source: ipaddress.IPv4Address, old: Limit | None, new: Limit | None) -> str:
        """Commands that change the limit of one container; None is no limit."""
        return self._changes(_elements(source, old), _elements(source, new))

    def admit_gangs(self, old: Set[str], new: Set[str]) -> str:
        """Commands that change the hosts whose packets for gangs are taken."""
        return self._changes(_gang_elements(old), _gang_elements(new))

    def _changes(self, before: set[str], after: set[str]) -> str:
        return "".join(
            f"{verb} element inet {self.table} {element}\n"
            for verb, elements in (("delete", before - after), ("add", after - before))
            for element in sorted(elements)
        )

    def _dns_elements(self) -> str:
        return ", ".join(str(server) for server in self.resolver.servers)

    def _sets(self) -> str:
        dns = self._dns_elements()
        filled = f" elements = {{ {dns} }};" if dns else ""
        lab = ", ".join(map(str, ipaddress.collapse_addresses(self.lab.closed)))
        of_lab = f" elements = {{ {lab} }};" if lab else ""
        return (
            f"  set closed4 {{ type ipv4_addr; flags interval; auto-merge;"
            f" elements = {{ {', '.join(CLOSED_IPV4)} }}; }}\n"
            f"  set dns4 {{ type ipv4_addr;{filled} }}\n"
            "  set opened4 { type ipv4_addr . ipv4_addr; }\n"
            "  set gang_hosts4 { type ipv4_addr; }\n"
            "  set gang_ports { type inet_service; }\n"
            f"  set lab4 {{ type ipv4_addr; flags interval; auto-merge;{of_lab} }}\n"
            "  set sandboxes4 { type ipv4_addr; }\n"
            "  set given4 { type ipv4_addr . ipv4_addr; flags interval; }\n"
            "  set limited4 { type ipv4_addr; }\n"
            "  set allowed4 { type ipv4_addr . ipv4_addr; flags interval; }\n"
            "  map filtered4 { type ipv4_addr : inet_service; }\n"
            "  set denied4 { type ipv4_addr . ipv4_addr . inet_service; flags dynamic;"
            f" size {DENIED_MAX}; }}\n"
        )

    def _opened(self, verdict: str, openings: Iterable[Opening], condition: str = "") -> str:
        matches = []
        for each in openings:
            to = f"{condition}ip daddr {each.network} ip daddr != {self.pool}"
            by_port = f"{to} meta l4proto {{ tcp, udp }} th sport {UNPRIVILEGED_PORTS}"
            if each.ports is None:
                matches += [by_port, f"{to} icmp type echo-request"]
            else:
                ports = "-".join(map(str, dict.fromkeys((each.ports[0], each.ports[-1]))))
                matches.append(f"{by_port} th dport {ports}")
        return "".join(f"    {match} {verdict}\n" for match in matches)

    def _forwarded(self) -> str:
        # Limits come before the state of connections: a new limit ends those that it forbids.
        # gVisor's TCP ignores "admin-prohibited", and would try for two minutes.
        return f"""  chain deny {{
    meta l4proto {{ tcp, udp }} add @denied4 {{ ip saddr . ip daddr . th dport }}
    meta l4proto tcp reject with tcp reset
    {_REFUSE}
  }}
  chain refuse {{
    meta l4proto {{ tcp, udp }} add @denied4 {{ ip saddr . ip daddr . th dport }}
    meta l4proto tcp reject with icmpx type host-unreachable
    {_REFUSE}
  }}
  chain to_lab {{
    ip saddr . ip daddr @given4 return
    ip daddr @dns4 meta l4proto {{ tcp, udp }} th dport 53 return
    ip saddr @limited4 goto deny
{self._opened("return", self.lab.indexes)}    goto deny
  }}
  chain to_gate {{
    type filter hook prerouting priority 200; policy accept;
    iifname "{self.bridge}" meta mark set meta mark | {MARK_FORWARD:#x}
  }}
  chain from_containers {{
    type filter hook forward priority -10; policy accept;
    iifname != "{self.bridge}" oifname != "{self.bridge}" accept
    ip saddr @limited4 ip saddr . ip daddr != @allowed4 goto deny
    {self._to_lab()}
    oifname "{self.bridge}" ct state established,related accept
    oifname "{self.bridge}" drop
    ip saddr != {self.pool} drop
    meta nfproto ipv6 drop
    udp dport @gang_ports {_REFUSE}
    ct state established,related {_FORWARD}
    ip daddr @dns4 udp dport 53 {_FORWARD}
    ip daddr @dns4 tcp dport 53 {_FORWARD}
    ip saddr . ip daddr @opened4 {_FORWARD}
{self._opened(_FORWARD, self.openings)}    ip saddr @limited4 ip daddr @closed4 goto deny
    ip daddr @closed4 goto refuse
    {_FORWARD}
  }}
  chain unchecked {{
    type filter hook postrouting priority 0; policy accept;
    iifname "{self.bridge}" meta mark & {MARK_FORWARD:#x} != 0 drop
  }}
"""

    def _to_lab(self) -> str:
        # An opened network may contain the gateway, which has the host's end of every tunnel.
        return f"ip saddr @sandboxes4 ip daddr @lab4 ip daddr != {self.pool} jump to_lab"

    def _local(self) -> str:
        dns = ""
        if self.resolver.loopback is not None and not self.resolver.servers:
            dns = (
                f"    ip daddr {self.resolver.loopback} udp dport 53 {_ADMIT}\n"
                f"    ip daddr {self.resolver.loopback} tcp dport 53 {_ADMIT}\n"
            )
        own = ""
        if self.gateway_port is not None:
            own = f"    ip daddr {self.gateway} tcp dport {self.gateway_port} {_ADMIT}\n"
        if self.lab.proxies:
            relay = f"ip daddr {self.gateway} tcp dport {RELAY_PORT}"
            own += f"    ip saddr @sandboxes4 {relay} {_ADMIT}\n"
        given = self._opened(_ADMIT, self.openings, "ip saddr . ip daddr @given4 ")
        return f"""  chain to_host {{
    type filter hook input priority -10; policy accept;
    udp dport @gang_ports ip saddr != @gang_hosts4 drop
    udp dport @gang_ports udp sport > {GANG_SOURCE_PORTS[-1]} drop
    iifname != "{self.bridge}" accept
    ip saddr @limited4 ip daddr {self.gateway} meta l4proto udp ct status dnat {_ADMIT}
{given}    ip saddr @limited4 ct direction original goto deny
    ct direction original {self._to_lab()}
    ct state established,related {_ADMIT}
    ip saddr @limited4 {_REFUSE}
    ip daddr @dns4 udp dport 53 {_ADMIT}
    ip daddr @dns4 tcp dport 53 {_ADMIT}
{dns}{own}    ip saddr . ip daddr @opened4 {_ADMIT}
{self._opened(_ADMIT, self.openings)}    meta nfproto ipv6 drop
    goto refuse
  }}
"""

    def _nat(self) -> str:
        dns = ""
        if self.resolver.loopback is not None and not self.resolver.servers:
            to = f"dnat ip to {self.resolver.loopback}"
            dns = f"""  chain ask_host {{
    type nat hook prerouting priority -110; policy accept;
    iifname "{self.bridge}" ip daddr {self.gateway} udp dport 53 {to}
    iifname "{self.bridge}" ip daddr {self.gateway} tcp dport 53 {to}
  }}
"""
        leaving = f"ip saddr {self.pool} ip daddr != {self.pool}"
        unlimited = f'iifname "{self.bridge}" ip saddr @sandboxes4 ip saddr != @limited4'
        relayed = "".join(
            f"    {unlimited} ip daddr {each.network} tcp dport {port} redirect to :{RELAY_PORT}\n"
            for each in self.lab.proxies
            for port in each.ports or ()
        )
        return f"""{dns}  chain ask_filter {{
    type nat hook prerouting priority -120; policy accept;
    iifname "{self.bridge}" udp dport 53 redirect to : ip saddr map @filtered4
{relayed}  }}
  chain to_internet {{
    type nat hook postrouting priority 100; policy accept;
    {leaving} meta l4proto tcp masquerade to :{UNPRIVILEGED_PORTS}
    {leaving} meta l4proto udp masquerade to :{UNPRIVILEGED_PORTS}
    {leaving} masquerade
  }}
"""


def _elements(source: ipaddress.IPv4Address, limit: Limit | None) -> set[str]:
    """What stands for a limit in the table: names of sets, each with an element."""
    if limit is None:
        return set()
    found = {f"sandboxes4 {{ {source} }}"}
    if limit.networks is not None:
        found.add(f"limited4 {{ {source} }}")
    for name, networks in (("allowed4", limit.networks or ()), ("given4", limit.given)):
        apart = ipaddress.collapse_addresses(networks)  # A set refuses networks that overlap.
        found.update(f"{name} {{ {source} . {each} }}" for each in apart)
    if limit.dns_port is not None:
        found.add(f"filtered4 {{ {source} : {limit.dns_port} }}")
    return found


def _gang_elements(hosts: Set[str]) -> set[str]:
    found = {f"gang_hosts4 {{ {each} }}" for each in hosts}
    return found and {*found, f"gang_ports {{ {GANG_PORT} }}"}


def unload(table: str, family: str = "inet") -> str:
    """Commands that remove a table, whether it is there or not."""
    return f"add table {family} {table}\ndelete table {family} {table}\n"


class Nft:
    """Runs nft commands, in this process if it can. For one thread at a time."""

    def __init__(self, *, binary: str = "nft", use_library: bool = True) -> None:
        self._binary = binary
        self._library = _load_library() if use_library else None
        self._context = self._library.nft_ctx_new(0) if self._library is not None else None
        if self._library is not None and self._context:
            self._library.nft_ctx_buffer_output(self._context)
            self._library.nft_ctx_buffer_error(self._context)

    def close(self) -> None:
        """Free the library's context."""
        if self._library is not None and self._context:
            self._library.nft_ctx_free(self._context)
        self._context = None

    def run(self, commands: str) -> str:
        """Run commands as one transaction; returns what they print.

        Raises:
            FirewallError: one was refused, so none was carried out.
        """
        if self._library is not None and self._context:
            return self._run_library(self._library, commands)
        return self._run_binary(commands)

    def _run_library(self, library: ctypes.CDLL, commands: str) -> str:
        if library.nft_run_cmd_from_buffer(self._context, commands.encode()) != 0:
            raise FirewallError(_decode(library.nft_ctx_get_error_buffer(self._context)))
        return _decode(library.nft_ctx_get_output_buffer(self._context))

    def _run_binary(self, commands: str) -> str:
        try:
            done = subprocess.run(
                [self._binary, "-f", "-"],
                input=commands,
                text=True,
                capture_output=True,
                timeout=NFT_TIMEOUT_S,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise FirewallError(f"{self._binary} could not be run: {error}") from error
        if done.returncode != 0:
            raise FirewallError(done.stderr.strip())
        return done.stdout


def _decode(text: bytes | None) -> str:
    return (text or b"").decode("utf-8", "replace").strip()


@functools.cache
def _program_version() -> tuple[int, ...]:
    """The version of the program nft, which comes with the library; empty when it does not tell."""
    try:
        said = subprocess.run(
            ["nft", "--version"], capture_output=True, timeout=NFT_TIMEOUT_S, check=False
        ).stdout
    except OSError, subprocess.TimeoutExpired:
        return ()
    found = re.search(rb"v(\d+)\.(\d+)\.(\d+)", said)
    return tuple(map(int, found.groups())) if found else ()


def _load_library() -> ctypes.CDLL | None:
    try:
        library = ctypes.CDLL("libnftables.so.1")
    except OSError:
        return None
    # The function is of 1.0.2: it tells an old library beside a bundle's newer program.
    if () < _program_version() < LIBRARY_MIN or not hasattr(library, "nft_ctx_set_optimize"):
        return None
    library.nft_ctx_new.restype = ctypes.c_void_p
    library.nft_ctx_new.argtypes = [ctypes.c_uint32]
    for name in ("nft_ctx_free", "nft_ctx_buffer_output", "nft_ctx_buffer_error"):
        getattr(library, name).argtypes = [ctypes.c_void_p]
    library.nft_run_cmd_from_buffer.argtypes = [ctypes.c_void_p, ctypes.c_char_p]
    for name in ("nft_ctx_get_output_buffer", "nft_ctx_get_error_buffer"):
        getattr(library, name).argtypes = [ctypes.c_void_p]
        getattr(library, name).restype = ctypes.c_char_p
    return library
