"""The network policy of one sandbox: what it may reach, who may reach it, and what was refused.

With a list of domains the firewall hands the sandbox's DNS queries to a socket here. Names of the
list are resolved, and their addresses are opened before the sandbox has the answer; other names do
not exist. A proxy for TLS was rejected: it serves one protocol, and the daemon would dial for code.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable, Sequence
from ipaddress import IPv4Address, IPv4Network, ip_address

import msgspec

from hostd.errors import ContainerStartError
from hostd.log import get_logger
from hostd.model import Denial, OutboundPolicy
from hostd.runtime.firewall.firewall import Limit, allowable
from hostd.runtime.network.network import Network
from hostd.sandbox import dns

log = get_logger(__name__)

RESOLVED_MAX = 512
"""Pairs of name and address that are open; the one that was looked up longest ago goes first."""
QUERIES_MAX = 16
"""Answered at a time; more wait in the socket's buffer."""
DENIALS_MAX = 200
"""Different ones that are kept and logged: a port scan must not fill the host's log."""


class KeptPolicy(msgspec.Struct, frozen=True):
    """What the next daemon must know of a policy."""

    outbound: OutboundPolicy
    resolved: list[tuple[str, int]] = []

    @property
    def limit(self) -> Limit:
        """For the time until it answers DNS queries again."""
        return limit_of(self.outbound, [(name, IPv4Address(at)) for name, at in self.resolved])


def has_internet(outbound: OutboundPolicy) -> bool:
    """Return whether a policy allows the whole internet, with all of its names."""
    networks = outbound.cidr_allowlist
    has_all = networks is None or any(allowable(each).prefixlen == 0 for each in networks)
    return has_all and outbound.domain_allowlist is None


def limit_of(
    outbound: OutboundPolicy,
    resolved: Sequence[tuple[str, IPv4Address]],
    dns_port: int | None = None,
) -> Limit:
    """Return a policy as the firewall takes it.

    ``0.0.0.0/0`` and wildcards give none of the lab's servers. The first means the internet, and
    anybody may be able to point a name below a wildcard to an address in the lab.
    """
    networks = [allowable(each) for each in outbound.cidr_allowlist or ()]
    given = [each for each in networks if each.prefixlen]
    if has_internet(outbound):
        return Limit(None, given=tuple(given))
    for name, address in resolved:
        networks.append(IPv4Network(int(address)))
        if name in (outbound.domain_allowlist or ()):
            given.append(networks[-1])
    return Limit(tuple(networks), dns_port, tuple(given))


class NetworkPolicy:
    """Of a container that has an address; ``close`` must come before that is given back."""

    def __init__(
        self, network: Network, address: str, *, sandbox_id: str, inbound: Sequence[str] | None
    ) -> None:
        assert network.block is not None, "the container has an address"
        self.address = address
        self.denials: list[Denial] = []
        self.changed: Callable[[], None] = lambda: None
        """Called when ``kept`` is different."""
        self._network = network
        self._sandbox_id = sandbox_id
        self._inbound = None if inbound is None else [allowable(each) for each in inbound]
        self._outbound = OutboundPolicy()
        self._resolved: list[tuple[str, IPv4Address]] = []
        self._changing = asyncio.Lock()
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.setblocking(False)
        self._socket.bind((str(network.block[1]), 0))

    def close(self) -> None:
        """Change nothing from now on; the limit goes with the container's address."""
        self._socket.close()

    def admits(self, client: str) -> bool:
        """Whether a client with this address may use a tunnel."""
        if self._inbound is None or any(ip_address(client) in each for each in self._inbound):
            return True
        self.note(Denial(kind="inbound", target=client))
        return False

    def note(self, denial: Denial) -> None:
        """Keep and log a denial that is new."""
        if len(self.denials) < DENIALS_MAX and denial not in self.denials:
            self.denials.append(denial)
            log.info(
                "network access denied",
                sandbox=self._sandbox_id,
                kind=denial.kind,
                target=denial.target,
            )

    async def set_outbound(self, outbound: OutboundPolicy) -> None:
        """Replace what it may reach; after an error the old policy holds.

        Raises:
            InvalidError: a network is none.
            ContainerStartError: the firewall refused.
        """
        async with self._changing:
            await self._apply(outbound, self._resolved)

    @property
    def kept(self) -> KeptPolicy:
        """For ``restore``."""
        return KeptPolicy(self._outbound, [(name, int(at)) for name, at in self._resolved])

    async def restore(self, kept: KeptPolicy) -> None:
        """Begin where another one ended; errors as ``set_outbound``."""
        self._resolved = [(name, IPv4Address(address)) for name, address in kept.resolved]
        await self.set_outbound(kept.outbound)

    async def _apply(
        self, outbound: OutboundPolicy, resolved: list[tuple[str, IPv4Address]]
    ) -> None:
        if self._socket.fileno() < 0:
            return  # The address may be another container's by now.
        domains = outbound.domain_allowlist
        names = {name for name in dict(resolved) if dns.is_listed(name, domains or ())}
        kept = [each for each in resolved if each[0] in names][-RESOLVED_MAX:]
        dns_port = None if domains is None else self._socket.getsockname()[1]
        await self._network.limit(self.address, limit_of(outbound, kept, dns_port))
        self._outbound, self._resolved = outbound, kept
        self.changed()

    async def serve_dns(self) -> None:
        """Answer the sandbox's queries until this is cancelled."""
        places = asyncio.Semaphore(QUERIES_MAX)
        async with asyncio.TaskGroup() as tasks:
            while True:
                await places.acquire()
                data, client = await dns.receive(self._socket)
                task = tasks.create_task(self._serve(data, client))
                task.add_done_callback(lambda _: places.release())

    async def _serve(self, data: bytes, client: tuple[str, int]) -> None:
        query = dns.Query.parse(data)
        if query is not None and client[0] == self.address:
            with contextlib.suppress(OSError, ContainerStartError):  # The client asks again.
                self._socket.sendto(await self._answer(query), client)

    async def _answer(self, query: dns.Query) -> bytes:
        if not dns.is_listed(query.name, self._outbound.domain_allowlist or ()):
            self.note(Denial(kind="domain", target=query.name))
            return query.answer(dns.NXDOMAIN)
        if not query.wants_ipv4:
            return query.answer(dns.NOERROR)
        code, addresses = await dns.resolve(query.name, self._network.name_servers)
        found = {(query.name, address) for address in addresses}
        async with self._changing:
            resolved = [*(each for each in self._resolved if each not in found), *found]
            if len(resolved) == len(self._resolved):
                self._resolved = resolved
            else:
                await self._apply(self._outbound, resolved)
        return query.answer(code, addresses)
