"""Which hosts have the volumes of a request, and whether it waits for them. Pure.

A job with GPUs does not start while its volumes travel, so that the GPUs serve others meanwhile.
That ends ``Rules.data_wait_s`` after it was queued: a job that has waited longer has earned its
turn, and must not lose it to a transfer. ``staging.py`` keeps the facts up to date.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from hostd.ids import HostId
from hostd.model.staging import Presence
from hostd.scheduler.request import AllocationRequest, Tier, VolumeUse
from hostd.shared.units import spell_duration, spell_memory

KEEP_ROOM_US: Final = 2_000_000
"""For so long a request keeps its room while hosts are asked or data travels. So neither a check
nor a short transfer changes the order in which jobs start."""
CHECK_US: Final = 30_000_000
"""For so long a job with GPUs waits for its host to find out what it lacks of a huge volume."""
FILE_BYTES: Final = 16 << 10
"""Each file costs a transfer as much as so many bytes do."""
NEGLIGIBLE_BYTES: Final = 4 << 20
"""A host that lacks less counts as having the volume: reading that on demand takes no time."""
_UNKNOWN, _NO_ROOM = 1 << 60, 1 << 61
_NOT_ASKED: Final = Presence("checking")


@dataclass(slots=True)
class Whereabouts:
    """What the hosts of the lab have said about one volume."""

    asked_at_us: int
    """When they were first asked; wall clock."""
    hosts: dict[HostId, Presence] = field(default_factory=dict)


Locality = Mapping[VolumeUse, Whereabouts]
"""Only volumes that are in it decide anything."""


class Wait(Enum):
    """What a request does although it has room."""

    NONE = auto()
    KEEPS_ROOM = auto()
    LEAVES_ROOM = auto()


def presences(volumes: Iterable[VolumeUse], host_id: HostId, known: Locality) -> list[Presence]:
    """Return what a host has said about those of the volumes that are being followed."""
    return [known[each].hosts.get(host_id, _NOT_ASKED) for each in volumes if each in known]


def weight(presence: Presence) -> int:
    """Return what it would cost to read a volume there, in bytes."""
    if presence.state in ("checking", "failed"):
        return _UNKNOWN
    size = presence.lacking_bytes + presence.lacking_files * FILE_BYTES
    return 0 if size < NEGLIGIBLE_BYTES else _NO_ROOM if presence.state == "no_room" else size


def distances(
    volumes: Sequence[VolumeUse], host_ids: Iterable[HostId], known: Locality
) -> dict[HostId, int]:
    """Return for each host the weight of all the volumes; empty if that tells nothing."""
    if not any(each in known for each in volumes):
        return {}
    return {key: sum(map(weight, presences(volumes, key, known))) for key in host_ids}


def with_new_image(
    known: Mapping[HostId, int], host_ids: Iterable[HostId], source: HostId, size_bytes: int
) -> dict[HostId, int]:
    """Return the ``distances`` with the weight of an image that only one host has so far."""
    return {key: known.get(key, 0) + (0 if key == source else size_bytes) for key in host_ids}


def is_coming(presence: Presence) -> bool:
    """Return whether a host lacks a part that is worth waiting for, and can fetch it."""
    return presence.state in ("absent", "fetching") and weight(presence) > 0


def wait_of(
    request: AllocationRequest,
    chosen: Collection[HostId],
    possible: Collection[HostId],
    known: Locality,
    *,
    now_us: int,
    wait_s: float,
) -> Wait:
    """Decide whether a request that has room waits for its volumes.

    Args:
        chosen: the hosts of the lab on which it would start.
        possible: all hosts of the lab that may take it.
    """
    volumes = [each for each in request.volumes if each in known]
    if not (volumes and chosen and wait_s) or request.tier is not Tier.FIRST:
        return Wait.NONE
    there = [each for host_id in chosen for each in presences(volumes, host_id, known)]
    if not any(map(weight, there)):
        return Wait.NONE
    new = [each for each in volumes if now_us < known[each].asked_at_us + KEEP_ROOM_US]
    if any(e.state == "checking" for host_id in possible for e in presences(new, host_id, known)):
        return Wait.KEEPS_ROOM
    if request.kind == "function":  # A model has a caller waiting, and loads while data arrives.
        return Wait.NONE
    age_us = now_us - request.submitted_at_us
    may_wait = request.demand.gpu and request.work_class != "urgent" and age_us < wait_s * 1e6
    asked = [each for each in volumes if now_us < known[each].asked_at_us + CHECK_US]
    is_unsure = any(e.state == "checking" for key in chosen for e in presences(asked, key, known))
    if not may_wait or not (is_unsure or any(map(is_coming, there))):
        return Wait.NONE
    return Wait.KEEPS_ROOM if age_us < KEEP_ROOM_US else Wait.LEAVES_ROOM


def left_s(found: Iterable[Presence]) -> float:
    """Return how long the transfers may still take; infinite before their rates are known."""
    coming = filter(is_coming, found)
    return sum(e.lacking_bytes / e.bytes_per_s if e.bytes_per_s else math.inf for e in coming)


def in_words(host_name: str, found: Sequence[Presence]) -> str:
    """Say what happens to a request's volumes on one host; empty if nothing does."""
    if full := [each for each in found if each.state == "no_room" and weight(each)]:
        return (
            f"a volume does not fit on {host_name} ({full[0].problem}), so its files are fetched"
            " when they are read"
        )
    if not any(each.state == "fetching" for each in found):
        return ""
    coming = [each for each in found if each.state in ("absent", "fetching")]
    size, files = sum(e.lacking_bytes for e in coming), sum(e.lacking_files for e in coming)
    amount = f"{spell_memory(math.ceil(size / 2**20))} in {files:,} file{'s' * (files != 1)}"
    text = f"its volumes are being fetched to {host_name}: {amount} left"
    if problem := next((each.problem for each in coming if each.problem), ""):
        return f"{text}, stalled ({problem})"
    seconds = left_s(coming)
    return text if seconds == math.inf else f"{text}, about {spell_duration(math.ceil(seconds))}"
