"""Orders the copies of one batch of new content, and goes round hosts that are unwell.

An unwell host comes last in each blob's order, also if it becomes unwell while it works on its
copies. Its order stays open while stand-ins are asked, and whoever answers first counts. If no well
host can stand in, the writer waits for the unwell one, so no acknowledgement has fewer copies.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Mapping

from hostd.fs.reclaim.partitions import partition_of
from hostd.ids import HostId
from hostd.peer.storage.holders import HEALTH_EVERY_S, SILENCE_S, Holders
from hostd.peer.storage.layout import next_holders
from hostd.peer.storage.messages import Order, Taken
from hostd.peer.storage.placement import Placement


class Placing:
    """The state of one batch. Use it from the event loop, and once."""

    def __init__(
        self, holders: Holders, placement: Placement, batch: Order, wanted: Mapping[str, int]
    ) -> None:
        """``wanted`` says how many hosts must have each name of the batch."""
        self._holders = holders
        self._placements = holders.placements
        self._placement = placement
        self._batch = batch
        self._wanted = wanted
        self._confirmed = {name: set[HostId]() for name in wanted}
        self._refused = {name: set[HostId]() for name in wanted}
        self._asked: dict[HostId, set[str]] = defaultdict(set)
        self._open: dict[asyncio.Task[Taken], tuple[HostId, set[str]]] = {}
        self._reasons: set[str] = set()

    async def run(self, avoided: Collection[HostId]) -> set[str]:
        """Order copies until each name has enough or no host is left; return why some lack any."""
        absent = self._placement.capacities.keys() - self._placements.present()
        self._reasons = {f"host {self._placements.name_of(host)} is away" for host in absent}
        try:
            while awaited := self._awaited({*absent, *avoided}):
                for host, names in awaited.items():
                    self._order(host, names - self._asked[host])
                done, _ = await asyncio.wait(
                    self._open, timeout=HEALTH_EVERY_S, return_when=asyncio.FIRST_COMPLETED
                )
                for task in done:
                    self._note(*self._open.pop(task), task.result())
        finally:
            for task in self._open:
                task.cancel()
            await asyncio.gather(*self._open, return_exceptions=True)
        return self._reasons if self._short() else set()

    def _short(self) -> list[str]:
        return [name for name, count in self._wanted.items() if len(self._confirmed[name]) < count]

    def _awaited(self, unable: set[HostId]) -> dict[HostId, set[str]]:
        """Return the hosts whose copies are still needed, each with the names."""
        unwell = self._placements.unwell()
        for host, seconds in unwell.items():
            if seconds > SILENCE_S:  # An order from the start of its stall would have failed.
                unable.add(host)
                name = self._placements.name_of(host)
                self._reasons.add(f"host {name} took no copy: its disk does not answer")
        awaited = defaultdict(set)
        for name in self._short():
            order = self._placement.order(partition_of(name))
            if unwell:
                last = unwell.keys() - self._confirmed[name]
                order = tuple(sorted(order, key=last.__contains__))
            passed = unable | self._refused[name]
            for host in next_holders(order, self._confirmed[name], passed, self._wanted[name]):
                awaited[host].add(name)
        return awaited

    def _order(self, host: HostId, names: set[str]) -> None:
        if names:
            self._asked[host] |= names
            sizes = {name: size for name, size in self._batch.sizes.items() if name in names}
            ordering = self._holders.order(host, Order(sizes, self._batch.writer))
            self._open[asyncio.get_running_loop().create_task(ordering)] = host, names

    def _note(self, host: HostId, names: set[str], taken: Taken) -> None:
        failed = {*taken.without_room, *taken.missing}
        for name in names:
            (self._refused if name in failed else self._confirmed)[name].add(host)
        if failed:
            self._reasons.add(f"host {self._placements.name_of(host)} took no copy: {taken.why}")
