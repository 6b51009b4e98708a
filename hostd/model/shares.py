"""Groups, weights, guarantees and caps of the queue; docs/reference/queue.md explains them."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from hostd.model.base import Name, Record, Reply

ShareKind = Literal["user", "group"]
GPU_HOURS_DAYS = 7
"""A cap on GPU-hours counts so many days of UTC, today included."""
_Count = Annotated[int, Meta(ge=0, le=1_000_000_000)]


class ShareRule(Struct, frozen=True, kw_only=True):
    """What is set for a user or a group. None: no cap."""

    group: str = ""
    """Of a user."""
    weight: float = 1.0
    """Among the members of its group, else among all groups and all users without one."""
    gpus_guaranteed: int = 0
    gpus_max: int | None = None
    gpu_hours_max: float | None = None
    queued_max: int | None = None


class ShareChange(Record, frozen=True, kw_only=True):
    """Fields of a rule: one that is left out stays, and null gives it its default."""

    group: Name | UnsetType | None = UNSET
    weight: Annotated[float, Meta(ge=0.001, le=1_000_000)] | UnsetType | None = UNSET
    gpus_guaranteed: _Count | UnsetType | None = UNSET
    gpus_max: _Count | UnsetType | None = UNSET
    gpu_hours_max: Annotated[float, Meta(ge=0, le=1e9)] | UnsetType | None = UNSET
    queued_max: _Count | UnsetType | None = UNSET


class ShareInfo(Reply, frozen=True, kw_only=True):
    """How a user or group stands in the queue."""

    kind: ShareKind
    name: str
    rule: ShareRule
    members: list[str]
    """Of a group."""
    usage: float
    """Mean fraction of the lab that it has held, in which a week ago counts half."""
    gpu_hours: float
    """Held in the days that a cap counts."""
    gpus: float
    """Held at present."""
    cpu: float
    gpus_share: float
    """What it is entitled to at present, of what it holds or waits for."""
    cpu_share: float
    sandboxes: int = 0
    """Running at present."""
    sandboxes_share: float = 0.0
    notes: list[str] = []
    """In the answer to a change: what the operator should know."""
