"""Sites: the guests of one cloud network, who reach each other and cannot reach the lab.

A guest has no state. The leader tells it the private addresses of the other guests of its site,
which it dials and asks for blobs before the lab, and which hosts of the lab were removed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING

import msgspec

from hostd.clock import scaled
from hostd.errors import Error, PermissionDeniedError
from hostd.ids import HostId, is_guest
from hostd.log import get_logger

if TYPE_CHECKING:
    from hostd.peer.peers import Peers
    from hostd.store import HostRow

log = get_logger(__name__)

NEIGHBOURS = "site.neighbours"
AGAIN_S = scaled(2.0)
"""How often the leader looks for guests that were not told the present list."""


class Neighbours(msgspec.Struct, frozen=True, array_like=True):
    """What a guest must know of other hosts."""

    addresses: dict[HostId, str] = {}
    """The guests of its site, at their private addresses."""
    removed: list[HostId] = []
    """Former hosts of the lab, whose certificates may still be valid."""


def neighbours_of(guest: HostId, hosts: Sequence[HostRow]) -> Neighbours:
    """What this guest is told; ``hosts`` includes the removed ones."""
    site = next((each.site for each in hosts if each.id == guest), "")
    near = [each for each in hosts if site and each.site == site and each.id != guest]
    return Neighbours(
        {each.id: each.private_address for each in near if each.state != "removed"},
        [each.id for each in hosts if each.state == "removed" and not is_guest(each.id)],
    )


def join_site(peers: Peers) -> None:
    """On a guest: let the lab say who its neighbours are."""

    async def hear(teller: HostId, told: Neighbours) -> Neighbours:
        if is_guest(teller):
            raise PermissionDeniedError(f"guest {teller} does not say who belongs to a site")
        peers.know({key: where for key, where in told.addresses.items() if where})
        peers.ban(told.removed)
        return Neighbours()

    peers.answer(NEIGHBOURS, Neighbours, hear)


class Sites:
    """Tells each guest its neighbours, when it connects and when they change."""

    def __init__(self, hosts: Callable[[], Awaitable[Sequence[HostRow]]]) -> None:
        """``hosts`` reads all rows, the removed ones too."""
        self._hosts = hosts
        self._peers: Peers | None = None
        self._told: dict[HostId, Neighbours] = {}
        self._wake = asyncio.Event()

    def offer(self, peers: Peers) -> None:
        """Follow the connections to guests."""
        self._peers = peers
        peers.watch(self._connection_changed)

    def _connection_changed(self, host_id: HostId, _is_up: bool) -> None:
        self._told.pop(host_id, None)
        self._wake.set()

    async def run(self) -> None:
        """See to it for ever. Runs on the leader."""
        self._told.clear()
        telling: dict[HostId, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                self._wake.clear()
                telling = {key: task for key, task in telling.items() if not task.done()}
                guests = list(filter(is_guest, self._peers.connected if self._peers else ()))
                hosts = await self._hosts() if guests else ()
                for guest in guests:
                    wanted = neighbours_of(guest, hosts)
                    if self._told.get(guest) != wanted and guest not in telling:
                        telling[guest] = tasks.create_task(self._tell(guest, wanted))
                try:
                    async with asyncio.timeout(AGAIN_S if guests else None):
                        await self._wake.wait()
                except TimeoutError:
                    continue

    async def _tell(self, guest: HostId, wanted: Neighbours) -> None:
        assert self._peers is not None
        self._told[guest] = wanted
        try:
            await self._peers.request(guest, NEIGHBOURS, wanted, Neighbours)
        except (Error, msgspec.MsgspecError) as error:
            self._told.pop(guest, None)
            log.info("a guest does not know its neighbours yet", host=guest, why=str(error))
