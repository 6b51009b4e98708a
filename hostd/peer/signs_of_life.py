"""Shows a host that waits for an answer that this one is still at work.

Requests for content end when they fall silent (``fs/fetching/progress.py``), so a service that
waits for something else sends empty messages meanwhile. Its own wait must have a limit.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Final

from hostd.peer.channel import Channel

EVERY_S: Final = 0.5


@contextlib.contextmanager
def showing_life(channel: Channel) -> Iterator[None]:
    """Send empty messages on a channel until the block ends."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def send() -> None:
        nonlocal timer
        channel.send_nowait(b"")
        timer = loop.call_later(EVERY_S, send)

    timer = loop.call_later(EVERY_S, send)
    try:
        yield
    finally:
        timer.cancel()
