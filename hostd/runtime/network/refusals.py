"""Tells each container's owner which of its connections the firewall has refused.

A program sees only "No route to host". The kernel notes every refused destination in a set of the
nft table, which is read here every few seconds, and when work has failed.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from ipaddress import IPv4Network

from hostd.log import get_logger
from hostd.runtime.network.network import Network
from hostd.runtime.network.open_addresses import SETTING, is_openable

log = get_logger(__name__)

EXPLAINED_MAX = 10
"""Destinations that are explained to one container: a scan must not fill its log."""
GENERAL_HINT = (
    "containers reach the internet, but no private address and not their host, unless an admin has"
    f" opened it with: hostctl cluster set {SETTING} NAME:PORT"
)
Listener = Callable[[str, str], None]
"""Is called with the address and the port of a refused connection."""


class Refusals:
    """The containers that listen for refusals. Everything runs on the event loop."""

    def __init__(self, network: Network, how_to_open: Callable[[str], str]) -> None:
        self._network = network
        self._how_to_open = how_to_open
        self._listeners: dict[str, Listener] = {}
        self._may_have_unread = False

    @contextlib.contextmanager
    def listening(self, source: str, listener: Listener) -> Iterator[None]:
        """Report the refusals of the container with this address while the block runs."""
        self._listeners[source] = listener
        try:
            yield
        finally:
            self._may_have_unread = True  # They must not be told to the address's next holder.
            if self._listeners.get(source) is listener:
                del self._listeners[source]

    async def look(self) -> None:
        """Report what the firewall has refused since the last look."""
        if not (self._listeners or self._may_have_unread):
            return
        self._may_have_unread = False
        try:
            denied = await self._network.take_denied()
        except OSError as error:
            log.warning("refusals of the firewall not read", why=str(error))
            return
        for source, address, port in denied:
            if source in self._listeners:
                self._listeners[source](address, port)

    def explainer(self, notify: Callable[[str], None]) -> Listener:
        """Return a listener that explains each destination once, in a sentence."""
        explained: set[tuple[str, str]] = set()

        def explain(address: str, port: str) -> None:
            network, block = IPv4Network(address), self._network.block
            # Libraries probe the clouds' metadata address and multicast groups all the time.
            if not is_openable(network) or (address, port) in explained:
                return
            if len(explained) < EXPLAINED_MAX:
                explained.add((address, port))
                is_neighbour = block is not None and network.subnet_of(block)
                notify(self._explanation(f"{address}:{port}", is_neighbour=is_neighbour))

        return explain

    def _explanation(self, target: str, *, is_neighbour: bool) -> str:
        refused = f"the firewall refused a connection to {target}"
        if is_neighbour:
            return f"{refused}, because containers reach neither each other nor their gateway"
        return (
            f"{refused}, because private addresses and the host are closed to containers;"
            f" {self._how_to_open(target)}"
        )
