"""Moves blobs that have enough copies to their owners, behind the transfers that people wait for.

An order waits while its host or a host of its sources is busy, and is broken off when one becomes
busy. What has arrived by then stays, also the chunks of a large blob.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from hostd.clock import scaled
from hostd.ids import HostId
from hostd.peer.storage import messages
from hostd.peer.storage.holders import Holders, ask_all
from hostd.peer.storage.messages import Names, Order, Taken
from hostd.peer.storage.tally import Move
from hostd.peer.storage.uploaded_copies import UploadedCopies

WATCH_S: Final = 0.2
DEFERRED_S_MAX: Final = scaled(600.0)
"""After so long, a host gets one order although it is busy. A busy lab must move copies too."""


class Moves:
    """Gives the repair's orders for moves their turn. Use it from the event loop."""

    def __init__(self, holders: Holders, uploaded: UploadedCopies) -> None:
        self._holders = holders
        self._uploaded = uploaded
        self._deferred_at_s: dict[HostId, float] = {}

    def forget_waits(self) -> None:
        """Note that no move is due, so that a later one does not count as overdue."""
        self._deferred_at_s.clear()

    async def next_order(
        self, host: HostId, moves: Mapping[str, Move], is_over: Callable[[], bool]
    ) -> tuple[dict[str, int], Taken] | None:
        """Have a host take some of these blobs. Return None if the round ends before its turn."""
        by_sources = await asyncio.to_thread(_by_sources, moves.values())
        while True:
            deferred_at_s = self._deferred_at_s.setdefault(host, time.monotonic())
            is_overdue = time.monotonic() - deferred_at_s > DEFERRED_S_MAX
            busy = set() if is_overdue else self._holders.transfers.busy_hosts()
            if batch := _first_batch(host, by_sources, busy):
                sources = {each for name in batch for each in moves[name].sources}
                links = () if is_overdue else {host, *sources}
                if (taken := await self._order_while_quiet(host, batch, links)) is not None:
                    del self._deferred_at_s[host]
                    moved = batch.keys() - {*taken.without_room, *taken.missing}
                    await self._notify_sources([moves[name] for name in moved])
                    return batch, taken
            if is_over():
                return None
            await asyncio.sleep(WATCH_S)

    async def _order_while_quiet(
        self, host: HostId, batch: dict[str, int], links: Collection[HostId]
    ) -> Taken | None:
        ordering = asyncio.get_running_loop().create_task(self._holders.order(host, Order(batch)))
        try:
            while (await asyncio.wait([ordering], timeout=WATCH_S))[1]:
                if not self._holders.transfers.busy_hosts().isdisjoint(links):
                    return None
            return ordering.result()
        finally:
            ordering.cancel()
            await asyncio.wait([ordering])

    async def _notify_sources(self, moved: Iterable[Move]) -> None:
        names: dict[HostId, list[str]] = defaultdict(list)
        for each in moved:
            for source in each.sources:
                names[source].append(each.name)
        # A host that does not hear of it keeps its copy as a cache.
        await ask_all(names, lambda source: self._uploaded.notify(source, Names(names[source])))


def _by_sources(moves: Iterable[Move]) -> dict[tuple[HostId, ...], dict[str, int]]:
    found: dict[tuple[HostId, ...], dict[str, int]] = defaultdict(dict)
    for each in moves:
        found[each.sources][each.name] = each.size
    return found


def _first_batch(
    host: HostId, by_sources: Mapping[tuple[HostId, ...], dict[str, int]], busy: set[HostId]
) -> dict[str, int]:
    """Return an order's worth of the blobs whose move would use the link of no busy host."""
    sizes: dict[str, int] = {}
    for sources, some in by_sources.items():
        if len(sizes) < messages.ORDER_NAMES_MAX and busy.isdisjoint((host, *sources)):
            sizes |= some
    return next(messages.batches(sizes), {})
