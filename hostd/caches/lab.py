"""Questions to the other hosts of the lab about their caches."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final

import msgspec

from hostd.errors import Error
from hostd.ids import HostId, is_guest

if TYPE_CHECKING:
    from hostd.peer import Peers

TIMEOUT_S: Final = 3.0
"""A host that is slower counts as having nothing, which costs a download at most."""


class Lab:
    """The other hosts. A guest neither asks nor is asked, since its word proves no right."""

    def __init__(self, host_id: HostId) -> None:
        self.host_id = host_id
        self._peers: Peers | None = None

    def offer(self, peers: Peers) -> None:
        """Ask over these connections from now on."""
        self._peers = None if is_guest(self.host_id) else peers

    async def ask[T: msgspec.Struct](
        self, service: str, question: msgspec.Struct, kind: type[T]
    ) -> dict[HostId, T]:
        """Return the replies of the hosts that give one."""
        told: dict[HostId, T] = {}

        async def ask_one(peers: Peers, host: HostId) -> None:
            with contextlib.suppress(Error):
                told[host] = await peers.request(host, service, question, kind, timeout_s=TIMEOUT_S)

        if (peers := self._peers) is not None:
            await asyncio.gather(*(ask_one(peers, each) for each in peers.lab))
        return told
