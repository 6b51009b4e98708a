"""Asks any holder of the lab in the same way: this host or another."""

from __future__ import annotations

import asyncio
import builtins
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from hostd.errors import ConnectionError, Error
from hostd.fs.reclaim.local_store import Check
from hostd.ids import Digest, HostId, ImageId
from hostd.peer import exchange
from hostd.peer.storage import messages
from hostd.peer.storage.external import FOR_NAMING_S, ExternalStore
from hostd.peer.storage.holder import Holder
from hostd.peer.storage.messages import (
    Images,
    Listing,
    ListRequest,
    Names,
    Nothing,
    Order,
    Summary,
    Taken,
)
from hostd.peer.storage.placement import Placements
from hostd.peer.storage.transfers import Transfers

if TYPE_CHECKING:
    from hostd.peer.peers import Peers

ANSWER_S: Final = 180.0
"""A host may need its disk to answer. One that is gone is noticed within seconds."""
SILENCE_S: Final = 180.0
"""An order fails when its host reports no progress for so long; it may wait for room meanwhile."""
HEALTH_EVERY_S: Final = 0.5
"""Whoever waits for a host checks this often whether it is unwell."""
SURVEY_S: Final = 1.0
"""A writer does not wait longer to learn which hosts have copies, since others can make them."""
BRING_S: Final = 3600.0
"""A host that fetches whole images reports no progress."""


class Found(NamedTuple):
    """What a search of the lab has found."""

    names: set[str]
    is_certain: bool
    """Every holder has answered, so what is not found is lost."""


class Holders:
    """Sends requests to the lab's hosts. Unless a method says otherwise, it raises their errors."""

    def __init__(self, placements: Placements, here: Holder) -> None:
        self.placements, self.here = placements, here
        self.host_id = placements.cluster.host_id
        self.transfers = Transfers(placements)

    @property
    def peers(self) -> Peers:
        """The connections to other hosts."""
        if (peers := self.placements.cluster.peers) is None:
            raise ConnectionError("this host is not connected to others")
        return peers

    async def _ask[Q: msgspec.Struct, R: msgspec.Struct](
        self, host: HostId, service: str, asked: Q, reply: type[R], own: Callable[[Q], Awaitable[R]]
    ) -> R:
        if host == self.host_id:
            return await own(asked)
        request = self.peers.request(host, service, asked, reply, timeout_s=ANSWER_S)
        return await self.unless_unwell(host, request)

    async def unless_unwell[T](self, host: HostId, request: Awaitable[T]) -> T:
        """Wait for an answer. Raise ConnectionError if the host is unwell and others will do."""
        loop = asyncio.get_running_loop()
        deadline = asyncio.timeout(None)
        timer: asyncio.TimerHandle

        def check() -> None:
            nonlocal timer
            if self.placements.is_dispensable(host):
                deadline.reschedule(loop.time())
            else:
                timer = loop.call_later(HEALTH_EVERY_S, check)

        timer = loop.call_later(HEALTH_EVERY_S, check)
        try:
            async with deadline:
                return await request
        except builtins.TimeoutError:
            if not deadline.expired():
                raise
            name = self.placements.name_of(host)
            raise ConnectionError(f"the disk of host {name} does not answer") from None
        finally:
            timer.cancel()

    async def order(self, host: HostId, order: Order) -> Taken:
        """Have a host take copies. A host that fails counts as one without room."""
        try:
            if host == self.host_id:
                return await self.here.take(order, is_writer=order.writer is not None)
            if order.writer is None:  # The repair plans anew, while a writer chooses a stand-in.
                return await self.unless_unwell(host, self._send_order(host, order))
            return await self._send_order(host, order)
        except (Error, OSError) as error:
            return Taken(without_room=list(order.sizes), why=str(error))

    async def _send_order(self, host: HostId, order: Order) -> Taken:
        channel = self.peers.open(host, messages.TAKE)
        channel.send_nowait(msgspec.msgpack.encode(order))
        channel.end()
        decoder = msgspec.msgpack.Decoder(Taken | None)
        try:
            while answer := await asyncio.wait_for(channel.receive(), SILENCE_S):
                if isinstance(taken := decoder.decode(answer), Taken):
                    return taken
        except builtins.TimeoutError:
            raise ConnectionError(f"it made no progress for {SILENCE_S:.0f} s") from None
        finally:
            channel.reset()
        raise ConnectionError("it gave no answer")

    async def bring_whole(self, host: HostId, images: list[ImageId]) -> None:
        """Have another host fetch whole images, as far as it can get them."""
        await self.peers.request(host, messages.BRING, Images(images), Nothing, timeout_s=BRING_S)

    async def confirm(self, host: HostId, names: Sequence[Digest]) -> Sequence[str]:
        """Return the copies of another host on which this one may rely when it drops its own."""
        if self.peers.is_guest:
            asked = exchange.Names(list(names))
            return (await self.peers.request(host, exchange.KEEP, asked, exchange.Holdings)).digests
        found = await self._ask(host, messages.CONFIRM, Names([*names]), Names, self.here.confirm)
        return found.names

    async def summary(self, host: HostId) -> Summary:
        """Return a host's summary."""
        return await self._ask(host, messages.SUMMARY, Nothing(), Summary, self.here.summary)

    async def listing(self, host: HostId, asked: ListRequest) -> Listing:
        """List a host's partitions."""
        return await self._ask(host, messages.LIST, asked, Listing, self.here.listing)

    async def _find_on(self, host: HostId, names: list[str], check: Check = "name") -> Names:
        wanted = Names(names, check=check)
        return await self._ask(host, messages.FIND, wanted, Names, self.here.find)

    async def find(self, names: Iterable[str], check: Check = "name") -> Found:
        """Search this host, the others and the external store, without fetching. Raises nothing."""
        placements, found = self.placements, set[str]()
        unwell = set(placements.unwell())
        others = placements.present() - {self.host_id} - unwell
        is_certain = placements.present() == placements.members()
        for batch in messages.batches(dict.fromkeys(names, 0)):
            if placements.external is not None and check != "hash":
                found |= placements.external.confirmed_lately(batch, FOR_NAMING_S)
            for hosts in ({self.host_id}, others, unwell):
                if rest := [name for name in batch if name not in found]:
                    answers = await ask_all(hosts, partial(self._find_on, names=rest, check=check))
                    found.update(*(each.names for each in answers.values()))
                    is_certain &= not any(each.is_partial for each in answers.values())
                    is_certain &= len(answers) == len(hosts)
            if placements.external is not None and (rest := [e for e in batch if e not in found]):
                try:
                    found |= await _find_in(placements.external, rest, check)
                except Error, OSError:
                    is_certain = False
        return Found(found, is_certain)

    async def survey(self, names: list[str]) -> dict[HostId, Names]:
        """Return which of the names each other well host has, if it answers at once."""

        async def ask(host: HostId) -> Names:
            return await self.peers.request(
                host, messages.FIND, Names(names), Names, timeout_s=SURVEY_S
            )

        placements = self.placements
        return await ask_all(placements.present() - {self.host_id, *placements.unwell()}, ask)

    async def in_use_elsewhere(self, names: list[str]) -> set[str]:
        """Return those that the work of other connected hosts needs."""
        others = self.placements.present() - {self.host_id}
        asked = (
            self._ask(e, messages.IN_USE, Names(names), Names, self.here.in_use) for e in others
        )
        return {name for answer in await asyncio.gather(*asked) for name in answer.names}

    async def tell_replaced(self, told: Names) -> None:
        """Tell the well hosts that a writer has replaced these blobs. Raises nothing."""

        async def tell(host: HostId) -> None:
            await self._ask(host, messages.REPLACED, told, Nothing, self.here.note_replaced)

        await ask_all(self.placements.present().difference(self.placements.unwell()), tell)


async def _find_in(external: ExternalStore, names: list[str], check: Check) -> set[str]:
    found = external.confirmed_lately(names, FOR_NAMING_S)
    found |= await external.confirm([name for name in names if name not in found])
    return await external.without_damaged(found) if check == "hash" else found


async def ask_all[T](
    hosts: Iterable[HostId], ask: Callable[[HostId], Awaitable[T]]
) -> dict[HostId, T]:
    """Ask hosts at the same time, and return the answers of those that gave one."""
    answers = {}

    async def ask_one(host: HostId) -> None:
        with contextlib.suppress(Error, OSError):
            answers[host] = await ask(host)

    await asyncio.gather(*map(ask_one, hosts))
    return answers
