"""The checks of ``hostd doctor`` that concern firewalls: hostd's own, and the host's others."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network

from hostd.config import Config
from hostd.model import DoctorCheck
from hostd.runtime import syscalls
from hostd.runtime.firewall import host_firewalls, xfrm
from hostd.runtime.firewall.firewall import FirewallError, LabAddresses, Limit, Nft, Opening, Rules
from hostd.runtime.firewall.host_firewalls import FIREWALLD_TABLE, FIREWALLD_ZONE, IPTABLES_TABLE
from hostd.runtime.firewall.ip_forwarding import guard_commands
from hostd.runtime.firewall.nft_listing import Packet, dropping_chains
from hostd.runtime.firewall.nft_monitor import NftMonitor
from hostd.runtime.naming import Names
from hostd.runtime.network import rtnetlink
from hostd.runtime.network.resolver import Resolver, read_resolver

_OPEN_WHEN_FLUSHED = "containers reach this host and the LAN whenever the nft rules are flushed"
_NO_INTERNET = "containers will have no internet"


def check_firewall(config: Config) -> DoctorCheck:
    """Load the daemon's rules and its gate in a network namespace of their own."""
    with ThreadPoolExecutor(1) as thread:  # The namespace ends with the thread.
        check = thread.submit(_load_apart, Names.of(config.run_dir)).result()
    if check.status == "ok" and xfrm.are_policies_ignored():
        return DoctorCheck(
            id="nftables",
            status="warn",
            found="net.ipv4.conf.all.disable_policy = 1",
            why=_OPEN_WHEN_FLUSHED,
            fix="sysctl net.ipv4.conf.all.disable_policy=0",
        )
    return check


def _load_apart(names: Names) -> DoctorCheck:
    syscalls.unshare(syscalls.CLONE_NEWNET)
    pool = IPv4Network("192.0.2.0/24")
    rules = Rules(names.nft_table, names.bridge, pool, pool[1], Resolver(servers=(pool[2],)))
    openings = (Opening(pool), Opening(pool, range(80, 82)))
    rules = replace(rules, openings=openings, lab=LabAddresses((pool,), openings, openings))
    limit = Limit((IPv4Network("198.51.100.0/24"), IPv4Network("203.0.113.1/32")), dns_port=1053)
    try:
        with contextlib.closing(Nft()) as nft, contextlib.closing(NftMonitor()):
            for resolver in (rules.resolver, Resolver(loopback=IPv4Address("127.0.0.1"))):
                elements = rules.limit(pool[3], None, limit) + rules.open_addresses(
                    pool[3], [pool[2]]
                )
                nft.run(replace(rules, resolver=resolver).load() + elements)
            nft.run(rules.limit(pool[3], limit, None) + guard_commands([]))
    except OSError as error:
        return DoctorCheck(
            id="nftables",
            status="fail",
            found="the rules were refused: " + " ".join(str(error).splitlines()[:2]),
            why="no container starts without its network rules",
            fix="install nftables 0.9.8 or newer; modprobe -a nf_tables nft_ct nft_chain_nat"
            " nft_nat nft_masq nft_redir nft_reject_inet",
        )
    try:
        xfrm.ensure_gate(names, pool)
    except OSError as error:
        return DoctorCheck(
            id="nftables",
            status="warn",
            found=f"the rules load, IPsec policies do not: {error.strerror}",
            why=_OPEN_WHEN_FLUSHED,
            fix="modprobe xfrm_user",
        )
    return DoctorCheck(id="nftables", status="ok", found="the containers' rules and gate load")


def check_host_firewalls(config: Config) -> DoctorCheck:
    """Whether the host's other firewalls let containers through, or the daemon can make them."""
    bridge = Names.of(config.run_dir).bridge
    with contextlib.closing(rtnetlink.RouteSocket()) as kernel:
        is_running = any(link.name == bridge for link in kernel.links())
    checks = list(_look_at_all(bridge, config.runtime.subnet, is_running=is_running))
    for status in ("fail", "warn"):
        if bad := [check for check in checks if check.status == status]:
            return DoctorCheck(
                id="forwarding",
                status=bad[0].status,
                found="; ".join(check.found for check in bad),
                why=bad[0].why,
                fix="; ".join(check.fix for check in bad),
            )
    if not checks:
        return _passed("no other firewall drops the containers' packets")
    verb = "has made" if is_running else "will make"
    return _passed(f"the daemon {verb} a way through {', '.join(each.found for each in checks)}")


def _look_at_all(bridge: str, subnet: str, *, is_running: bool) -> Iterator[DoctorCheck]:
    """A check for each firewall that drops; of one that is passed, ``found`` is its name."""
    if host_firewalls.has_legacy_table():
        yield from _look_at_iptables("legacy", bridge, is_running=is_running)
    for table in host_firewalls.nft_tables():
        family, name = table.split()
        if family not in ("ip", "inet") or name.startswith("hostd_"):
            continue
        if table == FIREWALLD_TABLE:
            yield _look_at_firewalld(bridge, is_running=is_running)
        elif table == IPTABLES_TABLE and _is_of_iptables():
            yield from _look_at_iptables("nft", bridge, is_running=is_running)
        else:
            yield from _look_at_table(table, bridge, subnet)


def _is_of_iptables() -> bool:
    """Whether iptables reads the table ``ip filter``: an administrator may have written it."""
    try:
        program = host_firewalls.iptables_program("nft")
        if program is None or "-P FORWARD" not in host_firewalls.iptables(program, "-S"):
            return False
    except FirewallError:
        return False
    listing = host_firewalls.run_program("nft", "list", "table", *IPTABLES_TABLE.split())
    return "\tchain forward {" not in listing and "\tchain input {" not in listing


def _look_at_iptables(backend: str, bridge: str, *, is_running: bool) -> Iterator[DoctorCheck]:
    name = f"iptables-{backend}"
    program = host_firewalls.iptables_program(backend)
    if program is None:
        yield DoctorCheck(
            id="forwarding",
            status="warn",
            found=f"the kernel has rules of {name}, and this host no program to read them",
            why="if they drop forwarded packets, containers have no internet",
            fix="install iptables",
        )
        return
    listing = host_firewalls.iptables(program, "-S")
    missing = host_firewalls.missing_rules(listing, bridge)
    if missing and is_running:
        fix = "; ".join(f"{program} -I {rule}" for rule in missing)
        yield _failed(f"{name} (ufw, Docker) drops the packets of {bridge}", fix)
    elif missing or host_firewalls.own_rules(listing, bridge):
        yield _passed(name)


def _look_at_firewalld(bridge: str, *, is_running: bool) -> DoctorCheck:
    try:
        zones = host_firewalls.run_program("firewall-cmd", "--get-active-zones")
    except FirewallError as error:
        return _failed(
            f"firewalld's table is loaded, and firewalld does not answer: {error}",
            f"systemctl start firewalld, or to do without: nft delete table {FIREWALLD_TABLE}",
        )
    zone = heading = None
    for line in zones.splitlines():
        if line[:1].strip():
            heading = line.split()[0]
        elif bridge in line.split():
            zone = heading
    if zone == FIREWALLD_ZONE or (zone is None and not is_running):
        return _passed("firewalld")
    change = f"--zone={FIREWALLD_ZONE} --change-interface={bridge}"
    return _failed(
        f"firewalld has {bridge} in {f'the zone {zone}' if zone else 'no zone'}",
        f"firewall-cmd --permanent {change} && firewall-cmd --reload",
    )


def _look_at_table(table: str, bridge: str, subnet: str) -> Iterator[DoctorCheck]:
    listing = host_firewalls.run_program("nft", "list", "table", *table.split())
    asks_host = not read_resolver().servers
    web = {"meta nfproto": "ipv4", "meta l4proto": "tcp", "ip protocol": "tcp"}
    dns = {**web, "meta l4proto": "udp", "ip protocol": "udp", "udp dport": "53"}
    sent = {"iifname": bridge, "ip saddr": subnet, "ct state": "new"}
    answer = {"oifname": bridge, "ip daddr": subnet, "ct state": "established"}

    def rules(hook: str, side: str, fields: dict[str, str]) -> list[str]:
        chains = dropping_chains(listing, Packet(hook, fields))
        return [f"nft insert rule {table} {chain} {side} {bridge} accept" for chain in chains]

    forward = rules("forward", "iifname", {**web, **sent, "tcp dport": "443"})
    forward += rules("forward", "oifname", {**web, **answer})
    to_host = rules("input", "iifname", {**dns, **sent})
    if not forward and not to_host:
        return
    fix = "; ".join([*forward, *to_host]) + " (and the same in /etc/nftables.conf)"
    if forward:
        yield _failed(f"the nft table {table} drops forwarded packets", fix)
    else:
        yield DoctorCheck(
            id="forwarding",
            status="fail" if asks_host else "warn",
            found=f"the nft table {table} drops what containers ask this host",
            why="containers cannot look up names"
            if asks_host
            else "sandboxes with a list of domains cannot look up names",
            fix=fix,
        )


def _passed(found: str) -> DoctorCheck:
    return DoctorCheck(id="forwarding", status="ok", found=found)


def _failed(found: str, fix: str) -> DoctorCheck:
    return DoctorCheck(id="forwarding", status="fail", found=found, why=_NO_INTERNET, fix=fix)
