"""Which jobs are spared from preemption, because they would start over and lose much. Pure.

The protection is bounded for each owner. Otherwise one user could fill an idle lab with long jobs,
and keep it for days by not declaring them resumable.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from hostd.scheduler.ledger import Allocation, Ledger
from hostd.scheduler.request import AllocationRequest
from hostd.scheduler.resources import Kind, add_to
from hostd.scheduler.rules import Rules
from hostd.scheduler.running_inputs import RunningInputs
from hostd.scheduler.shares import DIGITS, Shares

SPARED_PART: Final = 2 / 3
"""One owner's jobs are spared while they hold no more than this part of a resource."""


def starts_over(request: AllocationRequest | None, rules: Rules) -> bool:
    """Return whether the queue assumes that a preemption wastes the whole run of this work."""
    if request is None or not rules.spare_after_s:
        return False
    return rules.covers(request) and request.work_class == "normal" and not request.is_resumable


def run_us(job: Allocation, now_us: int, inputs: RunningInputs | None) -> int:
    """Return how long the work has run that would start over.

    Of a function's container that is its oldest input. An idle one loses nothing, and neither does
    one whose streams finish first.
    """
    if job.held.kind != "function":
        return now_us - job.started_at_us
    return 0 if inputs is None or inputs.has_stream else now_us - inputs.first_began_us


def has_much_to_lose(
    job: Allocation, rules: Rules, now_us: int, inputs: RunningInputs | None = None
) -> bool:
    """Return whether a job would start over, and has run long enough to be spared."""
    has_run_long = run_us(job, now_us, inputs) >= rules.spare_after_s * 1e6
    return has_run_long and starts_over(job.request, rules)


def held_at_stake(
    ledger: Ledger, rules: Rules, now_us: int, inputs: Mapping[str, RunningInputs]
) -> dict[str, dict[Kind, float]]:
    """Return what each owner holds with jobs that have much to lose."""
    held: dict[str, dict[Kind, float]] = {}
    for job in ledger.allocations.values():
        if has_much_to_lose(job, rules, now_us, inputs.get(job.id)) and not job.is_stopping:
            add_to(held.setdefault(job.held.owner, {}), ledger.amounts(job), 1)
    return held


def exceeds_bound(held: float, kind: Kind, shares: Shares) -> bool:
    """Return whether one owner's jobs that hold so much are too many to be all spared."""
    return round(held - SPARED_PART * shares.total(kind), DIGITS) > 0
