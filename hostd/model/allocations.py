"""What a piece of work holds of a host, as the leader and that host tell each other."""

from __future__ import annotations

from typing import Literal

from hostd.model.base import Reply

AllocationKind = Literal["function", "job", "sandbox", "build", "shell"]
WorkClass = Literal["normal", "nonpreemptible", "scavenger", "urgent"]
"""How work stands in the queue, and whether it gives way; see docs/queue.md."""


class StartRange(Reply, frozen=True, kw_only=True):
    """When a waiting request is expected to start; wall clock."""

    earliest_us: int
    latest_us: int | None
    """None: no bound can be told."""
    cause: str = ""
    """What it follows: ``after ada's job "resnet", 2 ahead of you``."""


class HeldAllocation(Reply, frozen=True, kw_only=True):
    """One container's share of its host. A new leader rebuilds the ledger from these."""

    id: str
    """Of the container, sandbox or build step."""
    kind: AllocationKind
    owner: str = ""
    """A user's name; empty: everybody's."""
    name: str = ""
    """Of the work, as its owner knows it."""
    cpu: float = 0.0
    memory_mib: int = 0
    gpus: tuple[str, ...] = ()
    """Ids of those that it has for itself."""
    ends_by_us: int | None = None
    """Wall clock at which its time limit ends it; None: it has none."""


class WaitingRequest(Reply, frozen=True, kw_only=True):
    """A request in the queue."""

    id: str
    """Of the function, sandbox, build step or shell that waits for a container."""
    kind: AllocationKind
    owner: str
    name: str
    submitted_at_us: int
    place: int
    """In the whole queue, counted from 1."""
    reason: str
    """In plain words."""
    is_further: bool = False
    """Its function has a container, and asks for one more."""
    app_id: str = ""
    """Of a function or job."""
