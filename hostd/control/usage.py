"""Lets time pass for the queue, and keeps the owners' usage for the next leader."""

from __future__ import annotations

import asyncio
import contextlib

from hostd.clock import Clock, scaled
from hostd.errors import Error
from hostd.scheduler.fair_share import Usage
from hostd.scheduler.loop import Allocator
from hostd.store import Store
from hostd.store.usage import RecordUsage

TICK_S = scaled(10.0)
TICKS_PER_RECORD = 6
SCHEMA = 3
"""The version of the state that has the table."""


async def restore_usage(allocator: Allocator, store: Store, clock: Clock) -> None:
    """Go on from what the last leader recorded; before any work is queued."""
    shares, at_us = await store.usage.latest()
    allocator.history.usage = Usage(shares, at_us=at_us)
    allocator.history.usage.advance(clock.wall_us(), {})


async def keep_usage(allocator: Allocator, store: Store) -> None:
    """Tick, and record the usage once a minute in which anything was held. Runs on the leader."""
    recorded = dict(allocator.history.usage.by_owner)
    while True:
        for _ in range(TICKS_PER_RECORD):
            await asyncio.sleep(TICK_S)
            allocator.tick()
        usage = allocator.history.usage
        # Decay alone needs no record, so an idle cluster writes nothing.
        has_grown = any(share > recorded.get(owner, 0) for owner, share in usage.by_owner.items())
        if (has_grown or allocator.ledger.held) and store.all_hosts_know(SCHEMA):
            with contextlib.suppress(Error):  # No majority or no space: in the next minute.
                shares = dict(usage.by_owner)
                await store.propose(RecordUsage(at_us=usage.at_us, shares=shares))
                recorded = shares
