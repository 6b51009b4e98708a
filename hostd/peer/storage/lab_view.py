"""Tells this host's collector and evictor what the rest of the lab needs and holds."""

from __future__ import annotations

import contextlib
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from hostd.errors import Error
from hostd.fs.reclaim.lab import AskNeeds, Duty, Need
from hostd.fs.reclaim.partitions import PARTITIONS, partition_of
from hostd.ids import Digest, HostId, ImageId
from hostd.peer.storage import messages
from hostd.peer.storage.external import FOR_DROPPING_S
from hostd.peer.storage.holders import Holders, ask_all
from hostd.peer.storage.lab_inventory import LabInventory
from hostd.peer.storage.messages import Needs, NeedsRequest, Nothing

NEEDS_S: Final = 1800.0
"""A new leader first fetches and reads all indexes. A host that is gone is noticed at once."""
ASKED_MAX: Final = 5_000


class LabView:
    """Implements ``fs.reclaim.lab.Lab``."""

    def __init__(self, holders: Holders, inventory: LabInventory) -> None:
        self._holders, self._placements, self._inventory = holders, holders.placements, inventory
        self._cluster = holders.placements.cluster

    async def read_needs(self, uploads_kept_s: float, deleted: Collection[ImageId]) -> AskNeeds:
        """Ask the leader. If it cannot tell, as when its disk is full, another host stands in."""
        asked, own = NeedsRequest([], uploads_kept_s, list(deleted)), self._holders.host_id
        placements = self._placements
        if self._cluster.is_guest or len(placements.members()) == 1:
            return await self._read_needs(own, asked)
        leader = await self._cluster.wait_leader()
        try:
            return await self._read_needs(leader, asked)
        except Error:
            if not (others := placements.present() - {leader}):
                raise
        capacities = (await placements.current()).capacities
        return await self._read_needs(max(others, key=lambda e: (capacities.get(e, 0), e)), asked)

    async def _read_needs(self, host: HostId, asked: NeedsRequest) -> AskNeeds:
        if host == self._holders.host_id:
            await self._inventory.read_needs(asked)
        else:
            request = self._holders.peers.request
            await request(host, messages.READ_NEEDS, asked, Nothing, timeout_s=NEEDS_S)
        return partial(self._needs, host, asked)

    async def _needs(self, host: HostId, asked: NeedsRequest, names: Sequence[str]) -> bytes:
        found = bytearray()
        for start in range(0, len(names), ASKED_MAX):
            part = replace(asked, names=list(names[start : start + ASKED_MAX]))
            if host == self._holders.host_id:
                answer = await self._inventory.needs(part)
            else:
                request = self._holders.peers.request
                answer = await request(host, messages.NEEDS, part, Needs, timeout_s=NEEDS_S)
            needs = dict(zip(part.names, answer.needs, strict=True))
            unnamed = [name for name, need in needs.items() if need != Need.NEEDED]
            if unnamed and not self._cluster.is_guest:
                # A container reads lazily, also from a version that the state has dropped.
                needs |= dict.fromkeys(await self._holders.in_use_elsewhere(unnamed), Need.NEEDED)
            found.extend(needs[name] for name in part.names)
        return bytes(found)

    async def duty(self) -> Duty:
        """Return what the lab expects of this host. A guest's copies never count."""
        if self._cluster.is_guest:
            return Duty()
        placements, own = self._placements, self._holders.host_id
        placement = await placements.current()
        return Duty(
            owned={number for number in range(PARTITIONS) if own in placement.owners(number)},
            copies=placement.copies,
            has_other_holders=len(placements.present()) > 1 or placements.external is not None,
            is_counted=placement.layout.is_counted,
            indexes=self._inventory.blobs.indexes if self._cluster.is_elected else (),
        )

    async def confirmations(
        self, names: Sequence[Digest], *, of_any_host: bool
    ) -> Mapping[str, int]:
        """Ask holders in each blob's order, until enough have confirmed it or none is left."""
        placements, own, counts = self._placements, self._holders.host_id, Counter[str]()
        placement, others = await placements.current(), placements.present() - {own}
        others = {host for host in others if not placements.is_dispensable(host)}
        copies = 1 if self._cluster.is_guest else placement.copies
        if placements.external is not None and placement.external_copies:
            with contextlib.suppress(Error, OSError):
                confirmed = placements.external.confirmed_lately(names, FOR_DROPPING_S)
                confirmed |= await placements.external.confirm(set(names) - confirmed)
                counts.update(dict.fromkeys(confirmed, placement.external_copies))

        def hosts_for(name: Digest) -> Iterator[HostId]:
            for host in placement.order(partition_of(name)):
                if host == own and not (of_any_host or self._cluster.is_guest):
                    return
                if host in others:
                    yield host

        unasked = {name: hosts_for(name) for name in names}
        questions: dict[HostId, list[Digest]] = defaultdict(list)
        while True:
            questions.clear()
            for name, hosts in unasked.items():
                for _, host in zip(range(copies - counts[name]), hosts, strict=False):
                    questions[host].append(name)
            if not questions:
                return counts
            answers = await ask_all(questions, lambda e: self._holders.confirm(e, questions[e]))
            for confirmed_there in answers.values():
                counts.update(set(confirmed_there))
