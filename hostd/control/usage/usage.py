"""Lets time pass for the queue, and keeps what it has learned for the next leader."""

from __future__ import annotations

import asyncio
import contextlib

from hostd.clock import Clock, scaled
from hostd.control.usage.shares import Shares
from hostd.errors import Error
from hostd.jobs.waiting import request_of
from hostd.scheduler.durations import Durations
from hostd.scheduler.fair_share import Usage
from hostd.scheduler.loop import Allocator
from hostd.store import Store
from hostd.store.lab.usage import RecordUsage

TICK_S = scaled(10.0)
TICKS_PER_RECORD = 6
RELEARNED_MAX = 2_000
"""Attempts from which a new leader learns durations."""


async def restore_usage(store: Store, clock: Clock, allocator: Allocator, shares: Shares) -> None:
    """Go on from what the last leader recorded; before any work is queued."""
    by_owner, at_us = await store.usage.latest()
    allocator.history.usage = Usage(by_owner, at_us=at_us)
    allocator.history.usage.advance(clock.wall_us(), {})
    allocator.history.durations = durations = Durations()
    for job_id, name, owner, terms, took_us in await store.usage.durations(RELEARNED_MAX):
        request = request_of(job_id, name, owner, terms, at_us=0, priority=0, copies=1)
        durations.learn(request.likeness, max(took_us, 0))
    await shares.load_rules()


async def keep_usage(store: Store, allocator: Allocator, shares: Shares) -> None:
    """Tick, and record the usage once a minute in which anything was held. Runs on the leader."""
    recorded = dict(allocator.history.usage.by_owner)
    while True:
        for _ in range(TICKS_PER_RECORD):
            await asyncio.sleep(TICK_S)
            await shares.load_rules()  # For the GPU-hours, and changes whose request was lost.
            allocator.tick()
        usage = allocator.history.usage
        # Decay alone needs no record, so an idle cluster writes nothing.
        has_grown = any(share > recorded.get(owner, 0) for owner, share in usage.by_owner.items())
        if has_grown or allocator.ledger.held:
            with contextlib.suppress(Error):  # No majority or no space: in the next minute.
                by_owner = dict(usage.by_owner)
                await store.propose(RecordUsage(at_us=usage.at_us, shares=by_owner))
                recorded = by_owner
