"""Orders the copies of one batch of new content, and goes round hosts that are unwell.

Hosts that already have a blob come first in its order, so that only the lacking copies travel.
An unwell host comes last in each blob's order, also if it becomes unwell while it works on its
copies. Its order stays open while stand-ins are asked, and whoever answers first counts. If no well
host can stand in, the writer waits for the unwell one, until that has been silent for
``SILENCE_S``. The batch then ends with fewer copies, and its caller is given the reason.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

from msgspec import structs

from hostd.fs.reclaim.partitions import partition_of
from hostd.ids import HostId
from hostd.peer.storage.holders import HEALTH_EVERY_S, SILENCE_S, Holders
from hostd.peer.storage.layout import holders_first, next_holders
from hostd.peer.storage.messages import Order, Taken
from hostd.peer.storage.placement import Placement


@dataclass(slots=True)
class _Group:
    """Names that go to the same hosts and have had the same answers. A batch has few groups."""

    names: set[str]
    order: tuple[HostId, ...]
    wanted: int
    confirmed: frozenset[HostId] = frozenset()
    refused: frozenset[HostId] = frozenset()


class Placing:
    """The state of one batch. Use it from the event loop, and once."""

    def __init__(
        self,
        holders: Holders,
        placement: Placement,
        batch: Order,
        wanted: Mapping[str, int],
        held: Mapping[str, tuple[HostId, ...]],
    ) -> None:
        """Plan a batch.

        Args:
            wanted: how many hosts must have each name of the batch.
            held: the hosts that probably have a name. Each must still confirm its copy.
        """
        self._holders = holders
        self._placements = holders.placements
        self._placement = placement
        self._batch = batch
        alike = defaultdict(set)
        for name, copies in wanted.items():
            alike[placement.order(partition_of(name)), held.get(name, ()), copies].add(name)
        self._groups = [
            _Group(names, holders_first(order, hosts), copies)
            for (order, hosts, copies), names in alike.items()
        ]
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

    def _short(self) -> list[_Group]:
        return [group for group in self._groups if len(group.confirmed) < group.wanted]

    def _awaited(self, unable: set[HostId]) -> dict[HostId, set[str]]:
        """Return the hosts whose copies are still needed, each with the names."""
        unwell = self._placements.unwell()
        for host, seconds in unwell.items():
            if seconds > SILENCE_S:  # An order from the start of its stall would have failed.
                unable.add(host)
                name = self._placements.name_of(host)
                self._reasons.add(f"host {name} took no copy: its disk does not answer")
        awaited: dict[HostId, set[str]] = defaultdict(set)
        for group in self._short():
            last = unwell.keys() - group.confirmed
            order = sorted(group.order, key=last.__contains__)
            for host in next_holders(order, group.confirmed, unable | group.refused, group.wanted):
                awaited[host] |= group.names
        return awaited

    def _order(self, host: HostId, names: set[str]) -> None:
        if names:
            self._asked[host] |= names
            sizes = {name: size for name, size in self._batch.sizes.items() if name in names}
            ordering = self._holders.order(host, structs.replace(self._batch, sizes=sizes))
            self._open[asyncio.get_running_loop().create_task(ordering)] = host, names

    def _note(self, host: HostId, names: set[str], taken: Taken) -> None:
        failed = {*taken.without_room, *taken.missing}
        parts = []
        for group in self._groups:
            asked = group.names & names
            parts += [
                replace(group, names=group.names - asked),
                replace(group, names=asked - failed, confirmed=group.confirmed | {host}),
                replace(group, names=asked & failed, refused=group.refused | {host}),
            ]
        self._groups = [each for each in parts if each.names]
        if failed:
            self._reasons.add(f"host {self._placements.name_of(host)} took no copy: {taken.why}")
