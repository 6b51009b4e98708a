"""Which chains of an nft table drop a packet, read from the table's listing. Pure.

A rule counts when all its conditions are known here and hold: interfaces, addresses, the state of
the connection, protocol and port. One with another condition counts only if it accepts and names
the containers' bridge or addresses, for then it was written for them.
"""

from __future__ import annotations

import contextlib
import fnmatch
import ipaddress
import re
from collections.abc import Mapping
from dataclasses import dataclass

DEPTH_MAX = 16
"""Of jumps between chains, as in the kernel."""

_CHAIN = re.compile(r"^\tchain (\S+) \{.*?\n(.*?)^\t\}", re.MULTILINE | re.DOTALL)
_BASE = re.compile(r"type filter hook (\w+) .*policy (\w+);")
_NO_CONDITION = re.compile(
    r'comment "[^"]*"|counter( packets \d+ bytes \d+)?'
    r'|\blog( prefix "[^"]*"| (level|flags|group) \S+)*'
)
_VERDICT = re.compile(r"(?:^| )(accept|drop|return|reject(?: with .*)?|(?:jump|goto) \S+)$")
_FIELD = r"iifname|oifname|ip [sd]addr|ct state|meta nfproto|meta l4proto|ip protocol|\w+ dport"
_CONDITION = re.compile(rf"({_FIELD}) (!= )?(\{{[^}}]*\}}|\S+)")
_VERDICT_MAP = re.compile(rf"(.*?)({_FIELD}) vmap \{{([^}}]*)\}}")


@dataclass(frozen=True, slots=True)
class Packet:
    """A packet from or to a container."""

    hook: str
    fields: Mapping[str, str]
    """By the names of nft: ``iifname``, ``ct state``. Addresses are networks."""


def dropping_chains(listing: str, packet: Packet) -> list[str]:
    """The base chains of a table's listing that drop or reject a packet."""
    chains = {
        name: [line.strip() for line in body.splitlines()] for name, body in _CHAIN.findall(listing)
    }
    found = []
    for name, lines in chains.items():
        base = next(filter(None, map(_BASE.match, lines)), None)
        if (
            base
            and base[1] == packet.hook
            and (_walk(chains, name, packet, 0) or base[2]) == "drop"
        ):
            found.append(name)
    return found


def _walk(chains: Mapping[str, list[str]], name: str, packet: Packet, depth: int) -> str | None:
    """``accept``, ``drop``, or None when the packet comes back from the chain."""
    for line in chains.get(name, ()) if depth < DEPTH_MAX else ():
        verb, _, target = _verdict(line, packet).partition(" ")
        if verb in ("jump", "goto"):
            result = _walk(chains, target, packet, depth + 1)
            if result is not None or verb == "goto":
                return result
        elif verb == "return":
            return None
        elif verb:
            return "accept" if verb == "accept" else "drop"
    return None


def _verdict(line: str, packet: Packet) -> str:
    """What a rule does with a packet; empty when it does not apply."""
    rule = " ".join(_NO_CONDITION.sub("", line).split())
    if table := _VERDICT_MAP.fullmatch(rule):
        pairs = (each.strip().partition(" : ") for each in table[3].split(","))
        rules = (f"{table[1]}{table[2]} {key} {verdict}" for key, _, verdict in pairs)
        return next(filter(None, (_verdict(each, packet) for each in rules)), "")
    verdict = _VERDICT.search(rule)
    if verdict is None:
        return ""
    conditions = rule[: verdict.start()]
    is_unknown, names_containers = bool(_CONDITION.sub("", conditions).strip()), False
    for field, negation, values in _CONDITION.findall(conditions):
        if values.startswith("@") or field not in packet.fields:
            is_unknown = True
        elif _is_among(packet.fields[field], values) == bool(negation):
            return ""
        elif not negation and field.endswith(("ifname", "addr")):
            names_containers = True
    applies = not is_unknown or (names_containers and verdict[1] == "accept")
    return verdict[1] if applies else ""


def _is_among(value: str, values: str) -> bool:
    for each in re.findall(r'[^\s{},"]+', values):
        with contextlib.suppress(ValueError):
            if ipaddress.IPv4Network(value).subnet_of(ipaddress.IPv4Network(each)):
                return True
        if fnmatch.fnmatchcase(value, each):
            return True
    return False
