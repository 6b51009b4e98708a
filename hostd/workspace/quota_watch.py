"""Warns in a workspace whose owner is over their storage quota, and stops it if its home grows on.

A plain directory cannot refuse a write, so this is how a quota holds for homes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from hostd.clock import scaled
from hostd.runtime.homes.home_sizes import HomeSizes
from hostd.shared.units import MIB, size_text
from hostd.store import Store

CHECK_EVERY_S: Final = scaled(5.0)
TOLERANCE_SHARE: Final = 50
"""After the warning, the home may grow by one part in so many of the quota."""


async def wait_for_excess(
    store: Store, owner: str, homes: HomeSizes, home: str, warn: Callable[[str], None]
) -> str:
    """Return why the workspace must stop, when it must."""
    smallest: int | None = None
    while True:
        await asyncio.sleep(CHECK_EVERY_S)
        quota = (await store.storage_quotas.all()).get(owner)
        if quota is None or not quota.excess:
            smallest = None
            continue
        tolerance = max(quota.size_bytes // TOLERANCE_SHARE, MIB)
        if smallest is None:
            smallest = await homes.measure_one(home)
            warn(
                f"{quota.excess}; this workspace stops if its home grows by {size_text(tolerance)}"
            )
        smallest = min(smallest, size := homes.sizes.get(home, smallest))
        if size > smallest + tolerance:
            return f"its home is kept, but it went on growing although {quota.excess}"
