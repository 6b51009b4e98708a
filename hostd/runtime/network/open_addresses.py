"""Reads the setting ``runtime.open_addresses``: the lab's own servers that containers may reach."""

from __future__ import annotations

import asyncio
import contextlib
import re
import socket
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network

from hostd.errors import ConfigError
from hostd.log import get_logger
from hostd.runtime.firewall.firewall import NEVER_OPENED, Opening

log = get_logger(__name__)

SETTING = "runtime.open_addresses"
RESOLVE_TIMEOUT_S = 5.0
"""For all names together: what a dead resolver costs a start."""
PORT_MAX = 65_535

_ENTRY = re.compile(r"(?P<host>[\w./-]+)(?::(?P<first>\d{1,5})(?:-(?P<last>\d{1,5}))?)?", re.ASCII)
_EXAMPLE = "write entries such as mlflow.lab:5000, 10.1.2.3, 10.1.0.0/16 or licence.lab:27000-27009"


@dataclass(frozen=True, slots=True)
class OpenAddress:
    """One entry of the setting."""

    host: str
    """A name, an address or a network, as the admin wrote it."""
    network: IPv4Network | None
    """None for a name."""
    ports: range | None


def parse(text: str) -> list[OpenAddress]:
    """Return the entries of the setting.

    Raises:
        ConfigError: an entry is malformed, or includes addresses that are never opened.
    """
    return [_entry(word) for word in text.replace(",", " ").split()]


def _entry(word: str) -> OpenAddress:
    found = _ENTRY.fullmatch(word)
    if found is None:
        raise ConfigError(f"{SETTING} has {word!r}, which is no name or address", hint=_EXAMPLE)
    host, ports = found["host"], None
    if found["first"]:
        ports = range(int(found["first"]), int(found["last"] or found["first"]) + 1)
        if not ports or ports[0] < 1 or ports[-1] > PORT_MAX:
            raise ConfigError(f"{SETTING} has {word!r}, whose ports do not exist", hint=_EXAMPLE)
    if "/" not in host and not re.fullmatch(r"[\d.]+", host):
        return OpenAddress(host, None, ports)
    try:
        network = IPv4Network(host)
    except ValueError as error:
        raise ConfigError(f"{SETTING} has {word!r}: {error}", hint=_EXAMPLE) from None
    if not is_openable(network):
        raise ConfigError(
            f"{SETTING} has {word!r}, which includes loopback, link-local or multicast addresses",
            hint="those stay closed; for a server on this host, name its address in the LAN",
        )
    return OpenAddress(host, network, ports)


def is_openable(network: IPv4Network) -> bool:
    """Return whether a network is free of the addresses that stay closed in any case."""
    return not any(network.overlaps(each) for each in NEVER_OPENED)


async def resolve(names: Iterable[str]) -> dict[str, list[str]]:
    """Return the IPv4 addresses of each name that resolves in time to some that may be opened."""
    found: dict[str, list[str]] = {}

    async def look_up(name: str) -> None:
        with contextlib.suppress(OSError, UnicodeError):
            answers = await asyncio.get_running_loop().getaddrinfo(name, 0, family=socket.AF_INET)
            addresses = {str(answer[4][0]) for answer in answers}
            if openable := sorted(each for each in addresses if is_openable(IPv4Network(each))):
                found[name] = openable

    try:
        async with asyncio.timeout(RESOLVE_TIMEOUT_S), asyncio.TaskGroup() as group:
            for name in names:
                group.create_task(look_up(name))
    except TimeoutError:
        log.warning("hosts of the site do not all resolve in time", found=len(found))
    return found


def openings(
    entries: Iterable[OpenAddress], resolved: Mapping[str, Sequence[str]]
) -> tuple[Opening, ...]:
    """Return what the firewall opens for the entries; a name without addresses opens nothing."""
    found = []
    for entry in entries:
        named = [IPv4Network(address) for address in resolved.get(entry.host, ())]
        found += [
            Opening(each, entry.ports) for each in ([entry.network] if entry.network else named)
        ]
    return tuple(dict.fromkeys(found))
