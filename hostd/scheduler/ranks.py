"""From the placements of a start to the ranks of a gang."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from hostd.ids import ContainerId, HostId, new_id
from hostd.model.gangs import Gang, GangNetwork, Member
from hostd.scheduler.ledger import Placement


def form_gang(
    placements: Sequence[Placement], network: GangNetwork, address_of: Callable[[HostId], str]
) -> tuple[Gang, list[Placement]]:
    """A gang and the places of its ranks. Those of a host follow each other, as rings want it."""
    hosts, gang_id = [each.host_id for each in placements], new_id("cu")
    ordered = sorted(placements, key=lambda each: hosts.index(each.host_id))
    members = (Member(ContainerId(new_id("ct")), e.host_id, address_of(e.host_id)) for e in ordered)
    return Gang(gang_id, tuple(members), network), [replace(e, gang=gang_id) for e in ordered]
