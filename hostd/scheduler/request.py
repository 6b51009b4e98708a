"""Allocation requests: what a piece of work needs before it can start."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from hostd.ids import HostId
from hostd.model.allocations import AllocationKind

SLOT_SETTINGS: Final[Mapping[AllocationKind, str]] = {
    "function": "limits.containers_max",
    "job": "limits.containers_max",
    "sandbox": "limits.sandboxes_max",
    "build": "limits.build_steps_max",
    "shell": "limits.shells_max",
}
"""The setting that bounds how many allocations of a kind one host has."""


class Tier(IntEnum):
    """Requests are served tier by tier, and by age within a tier."""

    NESTED = 0
    """Running work waits for it, and keeps its own allocation until then."""
    FIRST = 1
    """Its work has nothing that runs."""
    FURTHER = 2
    """One more container for a function whose inputs are being served."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Demand:
    """What one container needs. Zero is not counted, and fits a full host."""

    cpu: float = 0.0
    memory_mib: int = 0
    gpu: tuple[str, ...] = ()
    """Wishes (``A100:2``); a later one counts when no host can fulfil those before it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Constraints:
    """Which hosts may take a request."""

    hosts: tuple[str, ...] = ()
    """Names or ids that the user gave; empty: any."""
    labels: tuple[tuple[str, str], ...] = ()
    disk_mib: int = 0
    """That must be free where the data directory is."""
    only_host: HostId | None = None
    """hostd's own choice, for work that needs something of that host. A cordon does not stop it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AllocationRequest:
    """One entry of the queue. All kinds of work wait in the same queue."""

    id: str
    """Also of the allocation, when the request is for one container."""
    kind: AllocationKind
    owner: str
    """A user's name; empty: everybody's."""
    name: str
    """Of the work, as its owner knows it."""
    submitted_at_us: int
    """Wall clock."""
    demand: Demand = Demand()
    constraints: Constraints = Constraints()
    tier: Tier = Tier.FIRST
    count: int = 1
    """Containers that start together or not at all."""
    copies: int = 1
    """How often it is wanted. Copies after the first have the tier FURTHER, unless NESTED."""
    image: str = ""
    """Hosts that have it are preferred."""
    time_limit_s: float | None = None
    is_paced: bool = False
    """Its containers count against their host's bound on simultaneous starts until ready."""

    @property
    def slot(self) -> str:
        """The setting that bounds how many such allocations one host has."""
        return SLOT_SETTINGS[self.kind]
