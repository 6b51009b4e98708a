"""Ends the containers whose mounts have lost their connection to hostd-fs.

Such a container seems to run, but cannot open its files. Its writable layers are whole, so its
ordinary end saves them. Jobs and calls then run again without using a retry.
"""

from __future__ import annotations

import asyncio
import builtins

from hostd.errors import ConnectionError
from hostd.log import get_logger
from hostd.runtime.allocation import Allocation, Allocations

log = get_logger(__name__)

LOST = "its host's file server (hostd-fs) failed"
LOOK_AGAIN_S = 1.0


async def guard_mounts(allocations: Allocations) -> None:
    """End each container that has a broken root, until cancelled."""
    faults = allocations.fs.faults()
    while True:
        await faults.wait_broken()
        # A container that is still starting is found by a later round.
        while broken := [e for e in allocations.live.values() if e.has_broken_mounts()]:
            async with asyncio.TaskGroup() as tasks:
                for allocation in broken:
                    tasks.create_task(_end(allocation))
            await asyncio.sleep(LOOK_AGAIN_S)


async def _end(allocation: Allocation) -> None:
    container = allocation.container
    if container is None or not container.is_running or allocation.shortage is not None:
        return
    try:
        async with allocation.evicting(ConnectionError(LOST, hint="start it again")):
            log.warning("a container has lost its mounts", container=allocation.id)
    except builtins.TimeoutError:
        log.warning("a container without its mounts hangs in the kernel", container=allocation.id)
