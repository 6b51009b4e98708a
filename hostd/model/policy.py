"""What the administrator decides for the whole cluster."""

from __future__ import annotations

from hostd.model.base import Record, Reply

RESUME = "hostctl backup resume"
"""The command that ends the pause after a restore."""


class Policy(Reply, frozen=True, kw_only=True):
    """All but ``slurm`` are on in a new cluster, and off in one that is older than the switch."""

    ownership: bool = False
    """Owners' rules hold; off: all is shared."""
    preemption: bool = False
    """The queue may stop running jobs to make room."""
    slurm: bool = False
    """The Unix users of the hosts may use Slurm's commands."""
    function_preemption: bool = False
    """While ``preemption`` is on, it also applies to the containers of functions."""
    is_paused: bool = False
    """The lab was restored, and starts no work until an admin resumes it."""


class PolicyChange(Record, frozen=True, kw_only=True):
    """What is absent stays."""

    ownership: bool | None = None
    preemption: bool | None = None
    slurm: bool | None = None
    function_preemption: bool | None = None
