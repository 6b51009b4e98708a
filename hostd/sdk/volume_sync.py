"""Lets a function with volumes share files with the calls that it makes, as on one disk.

Its container commits before it sends an input, and catches up before its code gets a result.
Anywhere else these functions do nothing.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from hostd.sdk.waiting import finish

if TYPE_CHECKING:
    from hostd.sdk.waiting import Steps

HAS_VOLUMES = "HOSTD_HAS_VOLUMES" in os.environ


def sync_steps() -> Steps[None]:
    """Commit this container's volumes, and show it what others have committed."""
    if HAS_VOLUMES:
        from hostd.sdk.asking import RELOAD_WAIT_S, ask_steps
        from hostd.sdk.client import Client

        yield from ask_steps(Client.shared(), "POST", "/api/v1/volume-sync", wait_s=RELOAD_WAIT_S)


def sync_volumes() -> None:
    """Take ``sync_steps``, blocking."""
    if HAS_VOLUMES:
        finish(sync_steps())


async def sync_volumes_async() -> None:
    """Take ``sync_steps`` without blocking the event loop."""
    if HAS_VOLUMES:
        from hostd.sdk.interrupting import in_thread

        await in_thread(sync_volumes)
