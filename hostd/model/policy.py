"""What the administrator decides for the whole cluster."""

from __future__ import annotations

from hostd.model.base import Record, Reply


class Policy(Reply, frozen=True, kw_only=True):
    """Both are on in a new cluster, and off in one that hostd 0.1.0 made."""

    ownership: bool = False
    """Owners' rules hold; off: all is shared."""
    preemption: bool = False
    """The queue may stop running jobs to make room."""


class PolicyChange(Record, frozen=True, kw_only=True):
    """What is absent stays."""

    ownership: bool | None = None
    preemption: bool | None = None
