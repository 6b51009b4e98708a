"""Counts the copies of all that the lab needs, from what the hosts find on their disks.

Each host sends one number for each partition. Only partitions in which something has changed are
listed again, so counting an idle lab costs one small request for each host.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Collection, Container, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from hostd.clock import scaled
from hostd.errors import Error
from hostd.fs.reclaim.partitions import PARTITIONS, is_image
from hostd.ids import HostId, ImageId
from hostd.peer.storage.holders import Holders, ask_all
from hostd.peer.storage.lab_inventory import LabInventory
from hostd.peer.storage.messages import Listing, ListRequest, Summary
from hostd.peer.storage.tally import Conditions, Tally, tally_partitions
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane

REBOOT_S: Final = scaled(600.0)
"""Other hosts stand in for one that has been away for so long."""
FULL_S: Final = scaled(60.0)
"""A host that has refused a blob is not asked for one as large during this time."""
EXTERNAL_S: Final = 6 * 3600.0
"""The external store has no summary, so partitions that seem unchanged are listed this often."""
LISTED_MIN, PARTITIONS_MAX = 2_000, 32
"""Small partitions are listed together: until they have so many names, or are so many."""
POOLED_LOOKUPS_MIN: Final = 1_000_000
"""A count with fewer pairs of a blob and a host takes less time than a process needs to start."""


@dataclass(slots=True, kw_only=True)
class Count:
    """One count of the whole lab."""

    began_s: float
    """This time is monotonic."""
    conditions: Conditions
    away: set[HostId]
    """The hosts that did not answer."""
    images: Container[ImageId]
    """The images that were counted."""
    total: Tally = field(default_factory=Tally)
    external_problem: str = ""
    silent_disks: list[str] = field(default_factory=list)
    """The names of the added disks that did not answer."""
    took_s: float = 0.0


class CopyCounter:
    """Makes one count at a time, and remembers the last. Use it from the event loop."""

    def __init__(self, holders: Holders, inventory: LabInventory) -> None:
        self._holders, self._placements, self._inventory = holders, holders.placements, inventory
        self._in_thread = holders.here.local.in_thread
        self.last: Count | None = None
        self._tallies: dict[int, tuple[object, Tally]] = {}
        """Each partition's last result, with all that it was computed from."""
        self._refusals: dict[HostId, tuple[float, int]] = {}
        self._external_listed_s = -math.inf
        self._lock = asyncio.Lock()

    def note_full(self, host: HostId, size: int) -> None:
        """Let the next counts pass over a host that has refused a blob."""
        self._refusals[host] = time.monotonic() + FULL_S, min(size, self.full().get(host, size))

    def full(self) -> dict[HostId, int]:
        """Return the hosts that have refused a blob lately, each with the smallest size.

        An unwell host counts as one that takes nothing.
        """
        now_s = time.monotonic()
        full = {host: size for host, (until_s, size) in self._refusals.items() if until_s > now_s}
        return full | dict.fromkeys(self._placements.unwell(), 0)

    def rebooting(self) -> frozenset[HostId]:
        """Return the hosts that have not been away, or unwell, for long."""
        peers = self._placements.cluster.peers
        unwell = (host for host, seconds in self._placements.unwell().items() if seconds < REBOOT_S)
        return frozenset(peers.lately_lost(REBOOT_S) if peers is not None else ()).union(unwell)

    def has_enough_copies(self, image: ImageId) -> bool:
        """Return whether an image is named, and the last count found nothing lacking."""
        if self.last is None or not self.found_all_copies():
            return False
        return image in self.last.images and image in self._inventory.named

    def found_all_copies(self) -> bool:
        """Return whether this host counts, and its last count found nothing lacking."""
        last = self.last
        return last is not None and not (last.total.blobs["lacking"] or last.total.bytes["lost"])

    async def count(self, *, is_thorough: bool = False) -> Count:
        """Return a count that began after this call. A thorough one lists the external store too.

        Raises:
            Error: the state cannot be read.
        """
        asked_s = time.monotonic()
        if is_thorough or asked_s - self._external_listed_s > EXTERNAL_S:
            self._external_listed_s = asked_s
        async with self._lock:
            if self.last is None or self.last.began_s < asked_s:
                count = await self._count()
                known = self.last.total if self.last is not None else Tally()
                if any(count.total.blobs[key] > known.blobs[key] for key in ("lost", "lacking")):
                    # Hosts may have collected what the state stopped naming during the count.
                    count = await self._count()
                count.took_s, self.last = time.monotonic() - asked_s, count
            return self.last

    async def _count(self) -> Count:
        began_s, placements = time.monotonic(), self._placements
        await self._inventory.refresh()
        summaries = await ask_all(placements.present(), self._holders.summary)
        conditions = Conditions(
            placement=await placements.current(),
            rebooting=self.rebooting(),
            full=self.full(),
        )
        away = placements.members() - summaries.keys()
        count = Count(
            began_s=began_s, conditions=conditions, away=away, images=self._inventory.named
        )
        for host, summary in summaries.items():
            for path in summary.silent_disks:
                count.silent_disks.append(f"disk {path} of host {placements.name_of(host)}")
        if placements.external is not None and placements.external.refusal:
            count.external_problem = (
                f"{placements.external.name} is away: {placements.external.refusal}"
            )
        changed = await self._in_thread(self._changed, summaries, conditions)
        partitions = len(changed)
        while changed:
            needed = await self._in_thread(self._read_some, changed)
            # All partitions have about the same size.
            names = sum(map(len, needed.values())) * partitions // len(needed)
            is_large = names * len(summaries) >= POOLED_LOOKUPS_MIN
            tallies, is_whole = await self._tally(count, needed, summaries, is_large=is_large)
            for number, found in tallies.items():
                source = changed.pop(number)
                self._tallies[number] = source if is_whole and not found.moves else None, found
        for _, found in self._tallies.values():
            count.total.add(found)
        return count

    def _changed(
        self, summaries: Mapping[HostId, Summary], conditions: Conditions
    ) -> dict[int, object]:
        """Return the partitions to count again, each with what its result depends on."""
        inventory, changed = self._inventory, dict[int, object]()
        store = self._placements.external
        external = store and (self._external_listed_s, bool(store.refusal))
        for number in range(PARTITIONS):
            versions = {h: e.versions[number] for h, e in summaries.items()}
            needed = inventory.blobs.summary(number), inventory.manifests[number]
            source = conditions, external, needed, versions
            if self._tallies.get(number, (None,))[0] != source:
                changed[number] = source
        return changed

    def _read_some(self, partitions: Collection[int]) -> dict[int, dict[str, int]]:
        """Return the needed names and sizes of the first few partitions."""
        found: dict[int, dict[str, int]] = {}
        for number in partitions:
            found[number] = dict.fromkeys(self._inventory.manifests[number], 0)
            found[number].update(self._inventory.blobs.partition(number).items())
            if sum(map(len, found.values())) >= LISTED_MIN or len(found) == PARTITIONS_MAX:
                break
        return found

    async def _tally(
        self,
        count: Count,
        needed: Mapping[int, dict[str, int]],
        hosts: Collection[HostId],
        *,
        is_large: bool,
    ) -> tuple[dict[int, Tally], bool]:
        """Count some partitions, and say whether all of these hosts and the store have answered."""
        sizes = {name: size for each in needed.values() for name, size in each.items()}
        unsized = [name for name, size in sizes.items() if not size and not is_image(name)]
        asked = ListRequest([number for number in needed if needed[number]], unsized)

        async def ask(host: HostId) -> Listing:
            return await self._holders.listing(host, asked) if sizes else Listing([])

        listings = await ask_all(set(hosts) - count.away, ask)
        count.away |= set(hosts) - listings.keys()
        external = await self._list_external(count, asked.partitions)
        compare = partial(tally_partitions, needed, listings, external, count.conditions)
        if is_large:
            compare = partial(POOL.compute, compare, Lane("counting copies"))
        is_whole = len(listings) == len(hosts) and not count.external_problem
        return await self._in_thread(compare), is_whole

    async def _list_external(self, count: Count, partitions: Sequence[int]) -> set[str] | None:
        external = self._placements.external
        if external is None or count.external_problem:
            return None
        try:
            return set[str]().union(*await asyncio.gather(*map(external.listing, partitions)))
        except (Error, OSError) as error:
            count.external_problem = f"{external.name} is away: {error.__cause__ or error}"
            return None
