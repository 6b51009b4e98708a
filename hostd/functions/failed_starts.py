"""Which inputs go on waiting when their function's containers do not start. Pure.

A caller that waits for its result gets the error at once. A durable input of a deployed app waits,
because its function may start at the next attempt or with the next version.
"""

from __future__ import annotations

from hostd.functions.calls import Call
from hostd.functions.dispatch import Pool

DURABLE_WAIT_US = 24 * 3_600 * 1_000_000
"""Durable inputs fail when no container has started for so long while they waited."""


def wait_left_us(call: Call, now_us: int) -> int:
    """Return how much longer the inputs of a call wait through failed starts."""
    pool = call.pool
    if not call.is_durable or call.is_awaited or not pool.function.is_deployed:
        return 0
    return max(max(call.begun_us, pool.failing_since_us) + DURABLE_WAIT_US - now_us, 0)


def is_spared(call: Call, now_us: int) -> bool:
    """Return whether a failed start leaves the waiting inputs of a call in their line."""
    return call.pool.stand_in_serves(call) or wait_left_us(call, now_us) > 0


def has_waiting_backlog(pool: Pool, now_us: int) -> bool:
    """Return whether durable inputs wait for a function whose containers do not start."""
    return not pool.ready and any(wait_left_us(each.call, now_us) for each in pool.line)
