"""Counts the copies of one partition, and chooses the copies to make. Pure."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Collection, Container, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from hostd.fs.reclaim.partitions import paced
from hostd.ids import HostId
from hostd.peer.storage.layout import next_holders
from hostd.peer.storage.messages import Listing
from hostd.peer.storage.placement import Placement

LISTED_MAX: Final = 500
"""A partition's tally lists so many moves and lost names. The next count finds further ones."""


class Move(NamedTuple):
    """One copy to make. Moves sort by urgency."""

    copies: int
    """How many the blob has on hosts that stay."""
    name: str
    size: int
    host: HostId
    is_for_external: bool = False
    """The host has the blob, and puts it into the external store."""
    sources: tuple[HostId, ...] = ()
    """The hosts from which the blob can be fetched."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Conditions:
    """What a count knows about the holders."""

    placement: Placement
    rebooting: Collection[HostId] = ()
    """Hosts that have not been away for long. Nobody stands in for them yet."""
    full: Mapping[HostId, int] = field(default_factory=dict)
    """Hosts that have refused a blob lately, and its size."""


@dataclass(slots=True)
class Tally:
    """The result of a count."""

    blobs: Counter[str] = field(default_factory=Counter)
    bytes: Counter[str] = field(default_factory=Counter)
    """Both have the keys ``needed``, ``lacking``, ``lost`` and ``moving``."""
    held_bytes: Counter[HostId] = field(default_factory=Counter)
    only_on: Counter[HostId] = field(default_factory=Counter)
    """The bytes of which a host has the last copy; at least one for each blob."""
    kept_back: Counter[HostId] = field(default_factory=Counter)
    """The bytes for which the lab still needs a leaving host, counted in the same way."""
    fewest: int | None = None
    """The fewest copies that a blob has, of those that have any."""
    lost: list[str] = field(default_factory=list)
    moves: list[Move] = field(default_factory=list)

    def add(self, other: Tally) -> None:
        """Add the result of another partition."""
        self.blobs += other.blobs
        self.bytes += other.bytes
        self.held_bytes += other.held_bytes
        self.only_on += other.only_on
        self.kept_back += other.kept_back
        self.fewest = min(filter(None, (self.fewest, other.fewest)), default=None)
        self.lost += other.lost
        self.moves += other.moves

    def count(self, kind: str, sizes: Mapping[str, int]) -> None:
        """Count some blobs under a key."""
        self.blobs[kind] += len(sizes)
        self.bytes[kind] += sum(sizes.values())


def tally_partitions(
    needed: Mapping[int, Mapping[str, int]],
    listings: Mapping[HostId, Listing],
    external: Container[str] | None,
    conditions: Conditions,
) -> dict[int, Tally]:
    """Count several partitions from the hosts' listings, which also give the unknown sizes."""
    held = {host: set(each.names) for host, each in listings.items()}
    listed = {name: size for each in listings.values() for name, size in each.sizes.items()}
    found = {}
    for number, names in needed.items():
        sizes = {name: listed.get(name, size) for name, size in names.items()}
        found[number] = tally(number, sizes, held, external, conditions)
    return found


def tally(
    partition: int,
    needed: Mapping[str, int],
    held: Mapping[HostId, Container[str]],
    external: Container[str] | None,
    conditions: Conditions,
) -> Tally:
    """Compare the needed names and sizes with what the hosts that answered and the store hold."""
    alike: dict[tuple[tuple[HostId, ...], bool], dict[str, int]] = {}
    for name, size in paced(needed.items()):
        holders = tuple([host for host, names in held.items() if name in names])
        alike.setdefault((holders, name in (external or ())), {})[name] = size
    found, placement = Tally(), conditions.placement
    found.count("needed", needed)
    for (holders, is_external), sizes in alike.items():
        if not holders and not is_external:
            found.count("lost", sizes)
            found.lost += heapq.nlargest(LISTED_MAX, sizes, key=sizes.__getitem__)
            continue
        outside = placement.external_copies * is_external
        staying = sum(host in placement.hosts for host in holders) + outside
        _count_copies(found, sizes, holders, is_external, placement)
        if staying < placement.copies:
            leaving = (host for host in holders if host not in placement.hosts)
            found.kept_back.update(dict.fromkeys(leaving, sum(sizes.values()) or 1))
        moves = []
        if external is not None and not is_external:
            moves += [Move(staying, *each, holders[0], True) for each in sizes.items()]
        if staying < placement.copies or not moves:
            wanted = placement.copies - outside
            for name, size in paced(
                _unplaced(partition, sizes, holders, wanted, placement).items()
            ):
                targets = _targets(partition, size, holders, wanted, held, conditions)
                moves += (Move(staying, name, size, host, sources=holders) for host in targets)
        found.count("moving", {each.name: each.size for each in moves})
        found.moves = heapq.nsmallest(LISTED_MAX, found.moves + moves)
    return found


def _count_copies(
    found: Tally,
    sizes: Mapping[str, int],
    holders: Collection[HostId],
    is_external: bool,
    placement: Placement,
) -> None:
    size = sum(sizes.values())
    copies = max(len(holders) + placement.external_copies * is_external, 1)
    found.fewest = min(found.fewest or copies, copies)
    found.held_bytes.update(dict.fromkeys(holders, size))
    if copies < placement.copies:
        found.count("lacking", sizes)
    if len(holders) == 1 and not is_external:
        found.only_on.update(dict.fromkeys(holders, size or 1))


def _unplaced(
    partition: int,
    sizes: Mapping[str, int],
    holders: Container[HostId],
    wanted: int,
    placement: Placement,
) -> Mapping[str, int]:
    """Return these blobs unless their owners have them, which spares a decision for each."""
    return sizes if next_holders(placement.order(partition), holders, (), wanted) else {}


def _targets(
    partition: int,
    size: int,
    holders: Collection[HostId],
    wanted: int,
    answering: Container[HostId],
    conditions: Conditions,
) -> list[HostId]:
    order = conditions.placement.order(partition)
    unable = {e for e in order if e not in answering or conditions.full.get(e, size + 1) <= size}
    # An owner that reboots presumably has its copy. A stand-in that reboots is passed over.
    expected = [host for host in order[:wanted] if host in conditions.rebooting]
    return next_holders(order, {*holders, *expected}, unable, wanted)
