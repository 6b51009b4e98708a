"""A way for containers through the firewalls that a host has besides hostd's table.

A packet must pass every table: a verdict to drop is final, one to accept is not (nft(8)). So a
firewall that drops what it does not know must accept the bridge, and hostd's own table goes on
deciding what containers reach.

- iptables, on nft or legacy (ufw, Docker): rules at the top of FORWARD and INPUT, where these drop.
- firewalld: the bridge joins the zone ``trusted``. Its table is its own, and a reload forgets that.

Nothing is saved to their configurations. Tables that an administrator wrote for nft are left alone;
``hostd doctor`` names the lines that they need. All functions run programs and wait for them.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

from hostd.runtime.firewall.firewall import FirewallError

PROGRAM_TIMEOUT_S = 20.0
"""firewall-cmd takes a second, and waits while firewalld reloads."""
LOCK_WAIT_S = 5
"""For the lock of iptables, which ufw holds while it reloads."""

FIREWALLD_TABLE = "inet firewalld"
FIREWALLD_ZONE = "trusted"
IPTABLES_TABLE = "ip filter"
IPTABLES_CHAINS = {"FORWARD": ("-i", "-o"), "INPUT": ("-i",)}
"""The chains that get rules, and the options that name the bridge in them."""

_LEGACY_TABLES = Path("/proc/thread-self/net/ip_tables_names")
_DROPS_ALL = re.compile(r"-A \S+ -j (DROP|REJECT)\b")


def run_program(*command: str) -> str:
    """What a firewall's program prints.

    Raises:
        FirewallError: it is missing, hangs or refuses.
    """
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            text=True,
            errors="replace",
            capture_output=True,
            timeout=PROGRAM_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise FirewallError(f"{command[0]} could not be run: {error}") from error
    if done.returncode != 0:
        said = (done.stderr or done.stdout).strip() or f"status {done.returncode}"
        raise FirewallError(f"{' '.join(command)}: {said}")
    return done.stdout


def nft_tables() -> list[str]:
    """Family and name of each nft table."""
    # The program, since a library older than the writer of a table can crash on it.
    return re.findall(r"^table (\S+ \S+)", run_program("nft", "list", "tables"), re.MULTILINE)


def has_legacy_table() -> bool:
    """Whether the table ``filter`` of iptables-legacy is in use; asking that program makes it."""
    return _LEGACY_TABLES.exists() and "filter" in _LEGACY_TABLES.read_text().split()


def iptables_program(backend: str) -> str | None:
    """The program for the backend ``nft`` or ``legacy``; None when the host has none."""
    if shutil.which(f"iptables-{backend}"):
        return f"iptables-{backend}"
    if not shutil.which("iptables"):
        return None
    is_nft = "nf_tables" in run_program("iptables", "--version")
    return "iptables" if is_nft == (backend == "nft") else None


def iptables(program: str, *arguments: str) -> str:
    """Run iptables on the table ``filter``. FirewallError."""
    return run_program(program, "-w", str(LOCK_WAIT_S), *arguments)


def missing_rules(listing: str, bridge: str) -> list[str]:
    """The rules that a bridge lacks in chains that drop, from what ``iptables -S`` prints."""
    lines, missing = listing.splitlines(), []
    for chain, options in IPTABLES_CHAINS.items():
        rules = [line for line in lines if line.startswith(f"-A {chain} ")]
        end = next((n for n, rule in enumerate(rules) if _DROPS_ALL.match(rule)), None)
        if end is not None or f"-P {chain} DROP" in lines:
            wanted = (f"{chain} {option} {bridge} -j ACCEPT" for option in options)
            missing += [rule for rule in wanted if f"-A {rule}" not in rules[:end]]
    return missing


def own_rules(listing: str, bridge: str) -> list[str]:
    """The rules that accept a bridge, in any chain, from what ``iptables -S`` prints."""
    return re.findall(rf"^-A (\S+ -[io] {re.escape(bridge)} -j ACCEPT)$", listing, re.MULTILINE)


def admit_to_iptables(backend: str, bridge: str) -> bool:
    """Insert the rules that a backend lacks; whether there were any. FirewallError."""
    program = iptables_program(backend)
    if program is None:
        return False
    missing = missing_rules(iptables(program, "-S"), bridge)
    for rule in missing:
        iptables(program, "-I", *rule.split())
    return bool(missing)


def admit_to_firewalld(bridge: str) -> bool:
    """Put the bridge into the trusted zone unless it has one; whether it had none.

    Raises:
        FirewallError: firewalld does not answer.
    """
    if _is_known_to_firewalld(bridge):
        return False
    run_program("firewall-cmd", f"--zone={FIREWALLD_ZONE}", f"--change-interface={bridge}")
    return True


def withdraw(bridge: str) -> None:
    """Remove a bridge from all firewalls.

    Raises:
        FirewallError: of the first that refused; the others were asked all the same.
    """
    tables, errors = nft_tables(), []
    for backend, is_used in (("nft", IPTABLES_TABLE in tables), ("legacy", has_legacy_table())):
        try:
            if is_used and (program := iptables_program(backend)):
                for rule in own_rules(iptables(program, "-S"), bridge):
                    iptables(program, "-D", *rule.split())
        except FirewallError as error:
            errors.append(error)
    if FIREWALLD_TABLE in tables and _is_known_to_firewalld(bridge):
        run_program("firewall-cmd", f"--remove-interface={bridge}")
    if errors:
        raise errors[0]


def _is_known_to_firewalld(bridge: str) -> bool:
    return f'"{bridge}"' in run_program("nft", "list", "table", *FIREWALLD_TABLE.split())
