"""Records from when on work is private, in a state whose earlier work the lab may still see."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from hostd.clock import scaled
from hostd.errors import Error
from hostd.store import Store
from hostd.store.access.grants import NOT_BEGUN_US, BeginPrivacy

RETRY_S: Final = scaled(5.0)


async def begin_privacy(store: Store, at_us: int) -> None:
    """Record the time at which this leader began to accept work, unless an earlier leader has.

    Until that is written, which a full disk can delay, all work counts as private.
    """
    while store.grants.private_since_us == NOT_BEGUN_US:
        with suppress(Error):
            await store.propose(BeginPrivacy(at_us=at_us))
            return
        await asyncio.sleep(RETRY_S)
