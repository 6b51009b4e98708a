"""Names of GPUs that programs ask for, and what they mean in this cluster."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from hostd.model.base import Record, Reply

KIND = r"^[A-Z0-9]{1,32}(-[A-Z0-9]{1,32}){0,7}$"


class GPUMeaning(Record, frozen=True, kw_only=True):
    """What work gets that asks for a name."""

    means: Annotated[list[Annotated[str, Meta(pattern=KIND)]], Meta(min_length=1, max_length=20)]
    """The best first: kinds such as ``RTX-4090`` and ``ANY``; ``24GB`` is any with that or more."""


class GPUName(Reply, frozen=True, kw_only=True):
    """A name that an administrator has given a meaning; its id is the name."""

    id: str
    means: list[str]
    models: list[str]
    """Those of the hosts and pools that fit."""
