"""Brings the orders to stop that this host gives by itself into the state, where they fence.

A time limit, a client's signal and a daemon's stop end work without the leader.
"""

from __future__ import annotations

from typing import Final

from hostd.errors import Error
from hostd.ids import now_us
from hostd.store import Store
from hostd.store.files.volume_writers import ChangeWriters, WriterChange

RECORD_WAIT_S: Final = 3.0
"""A later record would let the writer replace what others have committed meanwhile."""


async def record_stop(store: Store, container_id: str) -> bool:
    """Fence a container, and return whether the state has got the order in time."""
    try:
        if not await store.volume_writers.is_stopped(container_id):
            command = ChangeWriters(at_us=now_us(), changes=(WriterChange(container_id, "stop"),))
            await store.propose(command, timeout_s=RECORD_WAIT_S)
    except Error:
        return False
    return True
