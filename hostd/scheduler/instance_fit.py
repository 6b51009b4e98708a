"""Which instances of pools are worth a request's while: their lifetime, disk and link. Pure.

A request passes over an instance that would end before its time limit, and a job passes over one
whose disk cannot hold its volumes. A job that may run in the lab also passes over instances to
which its volumes would take long to copy, until the forecast says that it would wait even longer.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from hostd.ids import HostId
from hostd.scheduler.pools import Cloud, InstanceState, PoolState
from hostd.scheduler.request import ALL_POOLS, LAB, AllocationRequest, VolumeUse
from hostd.shared.units import size_text, spell_duration

ASSUMED_BYTES_PER_S: Final = 12_500_000
"""Until a pool's first instance has measured the link, it counts as 100 Mbit/s."""
SHORT_COPY_S: Final = 60
"""A job takes an instance that is paid for anyway, if its volumes arrive within this time."""
STEP_US: Final = 60_000_000
"""The queue is fitted to the instances' remaining lifetimes this often."""
LAST_S: Final = 300
"""Work must end this long before its instance does. That covers the preemption and one step."""
BOOT_S_MAX: Final = 600
"""No instance becomes ready later than this after its launch."""
YOUNG_SHARE: Final = 0.9
"""Work whose limit exceeds any instance's lifetime needs this share of a lifetime to be left."""
DISK_FACTOR: Final = 1.25
"""A host keeps a part of its disk free, and the job's image and results need room too."""
ROOM_MIB_MAX: Final = 4 << 20
"""No disk is sized for more. Larger volumes are read as far as the job needs them."""


class InstanceFit:
    """What one leader knows for those decisions."""

    def __init__(self) -> None:
        self.volume_bytes: Mapping[VolumeUse, int] = {}
        """The sizes of the waiting jobs' volumes. A job waits until its own are in here."""
        self.late_in: Mapping[str, frozenset[str]] = {}
        """By the id of a request: the pools that would start it sooner despite the copying."""
        self._cloud = Cloud()
        self._now_us = 0
        self._terms: object = ()
        self._found: dict[object, tuple[HostId, ...]] = {}

    def note(self, cloud: Cloud, now_us: int) -> bool:
        """Take the present instances, and return whether the queue must be fitted anew."""
        self._cloud, self._now_us = cloud, now_us - now_us % STEP_US
        terms: object = ()
        if instances := [(each.host_id, each.volumes) for each in self._instances()]:
            links = [each.link_bytes_per_s for each in cloud.pools.values()]
            terms = instances, links, self._now_us, self.volume_bytes, self.late_in
        if terms == self._terms:
            return False
        self._terms, self._found = terms, {}
        return True

    def _instances(self) -> Iterator[InstanceState]:
        return (each for each in self._cloud.instances if each.stage in ("booting", "ready"))

    def fitted(self, request: AllocationRequest) -> AllocationRequest:
        """Return the request with the instances that it passes over at present."""
        constraints = request.constraints
        passed: tuple[HostId, ...] = ()
        if self._terms and ALL_POOLS not in constraints.avoided:
            key = (
                _uninterrupted_s(request),
                counted_volumes(request),
                LAB in constraints.avoided,
                self.late_in.get(request.id),
            )
            if key not in self._found:
                unfit = (each for each in self._instances() if self._why_not(request, each))
                self._found[key] = tuple(each.host_id for each in unfit)
            passed = self._found[key]
        if passed == constraints.passed_over:
            return request
        return replace(request, constraints=constraints._replace(passed_over=passed))

    def _why_not(self, request: AllocationRequest, instance: InstanceState) -> str:
        """Return what speaks against an instance, to follow its name; empty if nothing does."""
        left_s = (instance.ends_at_us - self._now_us) / 1e6
        lifetime_s = (instance.ends_at_us - instance.created_at_us) / 1e6
        if left_s < _needed_s(_uninterrupted_s(request), lifetime_s):
            return "would end before the time limit"
        if not self.knows_data(request):
            return "waits until the size of the volumes is known"
        if instance.machine.room_mib < self.room_mib(request):
            return "has too small a disk for the volumes"
        is_long = self.copy_s(request, self._cloud.pools[instance.pool]) > SHORT_COPY_S
        if is_long and instance.pool not in self.late_in.get(request.id, ()):
            return "lacks the volumes"
        return ""

    def knows_data(self, request: AllocationRequest) -> bool:
        """Return whether the sizes of all its volumes are known."""
        return all(each in self.volume_bytes for each in counted_volumes(request))

    def room_mib(self, request: AllocationRequest) -> int:
        """Return how much free disk an instance should have for it."""
        size = sum(self.volume_bytes.get(each, 0) for each in counted_volumes(request))
        mib = math.ceil(size * DISK_FACTOR / 2**20)
        return mib if mib <= ROOM_MIB_MAX else 0

    def _lacking_bytes(self, request: AllocationRequest, state: PoolState) -> int:
        """Return what must cross the link. The instances of a pool fetch from each other."""
        lacking = counted_volumes(request)
        for each in self._instances() if lacking else ():
            if each.pool == state.pool.name:
                lacking -= each.volumes
        return sum(self.volume_bytes.get(each, 0) for each in lacking)

    def copy_s(self, request: AllocationRequest, state: PoolState) -> int:
        """Return the time for copying that speaks against a pool; 0 if the lab is no option."""
        if not request.volumes or LAB in request.constraints.avoided:
            return 0
        rate = state.link_bytes_per_s or ASSUMED_BYTES_PER_S
        return round(self._lacking_bytes(request, state) / rate)

    def threshold_in_words(self, request: AllocationRequest, state: PoolState) -> str:
        """Say which wait is worth an instance, to follow "if it would wait over"."""
        if not (copy_s := self.copy_s(request, state)):
            return f"{state.wait_s:.0f} s"
        rate = size_text(state.link_bytes_per_s or ASSUMED_BYTES_PER_S)
        return (
            f"{spell_duration(state.wait_s + copy_s)}, of which {spell_duration(copy_s)} are for"
            f" copying {size_text(self._lacking_bytes(request, state))} of volumes at the"
            f" {'measured' if state.link_bytes_per_s else 'assumed'} {rate}/s"
        )

    def in_words(self, request: AllocationRequest) -> str:
        """Say why a request passes over an instance that is large enough; empty if it does not."""
        for each in self._instances() if request.constraints.passed_over else ():
            is_open = each.pool not in request.constraints.avoided and each.machine.suits(request)
            if is_open and (why := self._why_not(request, each)):
                return f"instance {each.id} {why}"
        return ""

    def notes(self, request: AllocationRequest) -> list[str]:
        """Return a warning if a job for the cloud could outlast every instance."""
        lifetimes_s = [each.pool.lifetime_s for each in self._cloud.named(request)]
        limit_s = _uninterrupted_s(request)
        if not (request.cloud.is_choice and lifetimes_s) or limit_s < max(lifetimes_s):
            return []
        return [
            f"cloud instances end after {spell_duration(max(lifetimes_s))}, before this job's time"
            f" limit of {spell_duration(limit_s)}; a job that runs so long is preempted"
        ]

    def early_end_notes(self, deadlines_us: Mapping[HostId, int], now_us: int) -> list[str]:
        """Return a warning if one of these hosts is an instance that ends before its deadline."""
        early = [
            each
            for each in self._cloud.instances
            if each.ends_at_us < deadlines_us.get(each.host_id, 0)
        ]
        if not early:
            return []
        first = min(early, key=lambda each: each.ends_at_us)
        left = spell_duration(max(first.ends_at_us - now_us, 0) / 1e6)
        return [
            f"instance {first.id} ends in {left}, before this time limit; the job is preempted"
            " then, and starts again with its saved files"
        ]


def counted_volumes(request: AllocationRequest) -> frozenset[VolumeUse]:
    """Return the volumes that count whole. A function's may hold much more than it reads."""
    return frozenset(request.volumes if request.kind == "job" else ())


def _uninterrupted_s(request: AllocationRequest) -> float:
    """Return for how long a request may need its host; 0 if it can move, or has no limit."""
    return 0 if request.is_resumable else request.time_limit_s or 0


def _needed_s(limit_s: float, lifetime_s: float) -> float:
    """Return the lifetime that must be left. A new instance always has it, or none would do."""
    if not limit_s:
        return 0
    if limit_s + LAST_S <= lifetime_s - BOOT_S_MAX:
        return limit_s + LAST_S
    return lifetime_s * YOUNG_SHARE - BOOT_S_MAX
