"""What a piece of work holds of a host, as the leader and that host tell each other."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal, NamedTuple

from hostd.model.base import Reply

AllocationKind = Literal["function", "job", "sandbox", "build", "shell", "workspace"]
WorkClass = Literal["normal", "nonpreemptible", "scavenger", "urgent"]
"""How work stands in the queue, and whether it gives way; see docs/reference/queue.md."""


def gpu_memory_of(wishes: Iterable[str]) -> int:
    """The MiB of each GPU that wishes ask for; 0: whole GPUs."""
    return max((int(wish.partition("@")[2] or 0) for wish in wishes), default=0)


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
    """Their ids."""
    gpu_memory_mib: int = 0
    """What it has asked for of each of them. ``GPU.part_mib`` says whether it shares them."""
    is_rank: bool = False
    """It belongs to a gang."""
    ends_by_us: int | None = None
    """Wall clock at which its time limit ends it; None: it has none."""


class ExitedAttempt(NamedTuple):
    """An attempt whose processes have ended. It holds nothing, and its end waits for its files."""

    container_id: str
    outcome: str
    """A success still becomes a failure if the files cannot be saved."""
    reason: str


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
    cause: str = ""
    """The code of the reason: ``rule``, ``host``, ``room``, ``reserved``, ``reclaim``,
    ``starts`` or ``data``. It is empty until the scheduler has considered the request."""
    obstacle: str = ""
    """The reason without the part that says what the request needs."""
    is_further: bool = False
    """Its function has a container, and asks for one more."""
    app_id: str = ""
    """Of a function or job."""
