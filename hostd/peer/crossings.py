"""Lets the guests of a site share one crossing of the lab's uplink for the content that they need.

Before a guest fetches blobs or a chunk, it tells its neighbours. A neighbour that has begun to
fetch some of the same earlier answers only when that fetch has ended. The guest then finds the
content in its site. No guest fetches or stores anything that its own work does not read.

"Earlier" is decided as in Ricart and Agrawala's mutual exclusion: each claim has a ticket from a
Lamport clock, and the host's id breaks ties. A claim waits only for smaller tickets, so waits form
no cycle. Only speed depends on it: a neighbour that is silent, or takes too long, is passed over.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from hostd.errors import Error, InvalidError
from hostd.fs.fetching.progress import Watchdog
from hostd.fs.sources import BATCH_BLOBS_MAX
from hostd.ids import Digest, HostId
from hostd.peer.channel import Channel, Priority
from hostd.peer.signs_of_life import showing_life

if TYPE_CHECKING:
    from hostd.fs.fetch import Fetcher, Outcome
    from hostd.peer.peers import Peers

CLAIM: Final = "site.claim"
SILENCE_S: Final = 3.0
WAIT_S: Final = 60.0
"""A guest waits at most so long for the fetches of its neighbours."""

Wanted = tuple[Digest, int | None]
"""A whole blob, or one of its chunks by number."""


class Claim(msgspec.Struct, frozen=True, array_like=True):
    """What a guest is about to fetch."""

    ticket: Annotated[int, msgspec.Meta(ge=0, le=2**62)]
    wanted: Annotated[list[Wanted], msgspec.Meta(max_length=BATCH_BLOBS_MAX)]


class Crossings:
    """The claims of this guest. Use it from the event loop."""

    def __init__(self, peers: Peers, fetcher: Fetcher) -> None:
        self._peers = peers
        self._fetcher = fetcher
        self._clock = 0
        self._tickets: dict[asyncio.Future[Outcome], int] = {}
        """The ticket of each running fetch that has been claimed."""
        peers.serve(CLAIM, self._answer)

    async def wait_for_turn(
        self, wanted: Sequence[Wanted], neighbours: Collection[HostId]
    ) -> set[HostId]:
        """Claim some content, and return when no neighbour is fetching it for an earlier claim.

        Returns:
            The neighbours that fell silent.
        """
        self._clock += 1
        new = []
        for each in wanted:
            # What is only streamed is not stored, so no neighbour could get it from here.
            fetch = self._fetcher.running(*each)
            if fetch is not None and fetch not in self._tickets:
                self._tickets[fetch] = self._clock
                fetch.add_done_callback(self._tickets.pop)
                new.append(each)
        if not new or not neighbours:
            return set()
        claim = msgspec.msgpack.encode(Claim(self._clock, new))
        silent: set[HostId] = set()

        async def ask(host_id: HostId) -> None:
            try:
                await self._ask(host_id, claim)
            except builtins.TimeoutError:
                silent.add(host_id)
            except Error:
                pass  # It is gone.

        # The wait is no silence of the source: the neighbours' signs of life are watched instead.
        async with Watchdog().watch(2 * WAIT_S):
            with contextlib.suppress(builtins.TimeoutError):
                async with asyncio.timeout(WAIT_S):
                    await asyncio.gather(*map(ask, neighbours))
        return silent

    async def _ask(self, host_id: HostId, claim: bytes) -> None:
        channel = self._peers.open(host_id, CLAIM, priority=Priority.URGENT)
        try:
            channel.send_nowait(claim)
            channel.end()
            async with Watchdog().watch(SILENCE_S) as watch:
                async for _ in channel:
                    watch.note()
        finally:
            channel.reset()

    async def _answer(self, channel: Channel) -> None:
        try:
            claim = msgspec.msgpack.decode(await channel.receive() or b"", type=Claim)
        except msgspec.DecodeError as error:
            raise InvalidError(f"the claim is malformed: {error}") from None
        self._clock = max(self._clock, claim.ticket)
        theirs = claim.ticket, channel.host_id
        fetches = (self._fetcher.running(*each) for each in claim.wanted)
        earlier = [
            each
            for each in fetches
            if each is not None
            and each in self._tickets
            and (self._tickets[each], self._peers.host_id) < theirs
        ]
        if earlier:
            with showing_life(channel):
                await asyncio.wait(earlier, timeout=WAIT_S)
