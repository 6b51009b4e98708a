"""Keeps the reads of containers waiting while their content is away, or has no room on this host.

A program knows a failed read only as EIO or SIGBUS, and does not ask again. So hostd asks again in
its place. The kernel lets no signal end a request that hostd-fs has taken, not even SIGKILL, so a
waiting read also watches the signals of its thread. ``runtime/read_guard.py`` decides what becomes
of containers that wait for long.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import signal
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from hostd.errors import Error, StorageFullError
from hostd.fs.sources import may_return
from hostd.ids import Digest

ASK_AGAIN_S: Final = 0.25
ASK_AGAIN_MAX_S: Final = 3.0
CHECK_EVERY_S: Final = 0.5
_PENDING: Final = re.compile(rb"^(?:Sig|Shd)Pnd:\t(\w+)", re.MULTILINE)
_CANCELLING: Final = 1 << signal.SIGKILL - 1 | 1 << signal.SIGINT - 1


@dataclass(eq=False, slots=True)
class WaitingRead:
    """A read whose first fetch has failed."""

    blob: Digest
    thread_id: int
    """The thread that waits. It is 0 for a read into the page cache, which belongs to no thread."""
    error: Error
    """Why the latest fetch has failed."""
    since_s: float = field(default_factory=time.monotonic)
    is_given_up: bool = False
    """Setting this makes the read fail."""


class WaitingReads:
    """The waiting reads of one host. Use it from the event loop."""

    def __init__(self, limit_s: float) -> None:
        self.limit_s = limit_s
        """No read waits for longer."""
        self.reads: set[WaitingRead] = set()

    async def wait(self, read: WaitingRead, fetch: Callable[[], Awaitable[None]]) -> None:
        """Repeat a fetch until it succeeds. Raise its error if that is final, or the wait ends."""
        self.reads.add(read)
        fetching = asyncio.get_running_loop().create_task(_repeat(read, fetch))
        try:
            while not fetching.done():
                is_late = time.monotonic() - read.since_s > self.limit_s
                if is_late or read.is_given_up or _is_cancelled(read.thread_id):
                    raise read.error
                await asyncio.wait([fetching], timeout=CHECK_EVERY_S)
            fetching.result()
        finally:
            self.reads.remove(read)
            fetching.cancel()
            await asyncio.gather(fetching, return_exceptions=True)


def is_worth_waiting(error: Error) -> bool:
    """Return whether the cause of a failed fetch may end: a holder is away, or the disk is full."""
    return may_return(error) or isinstance(error, StorageFullError)


async def _repeat(read: WaitingRead, fetch: Callable[[], Awaitable[None]]) -> None:
    while True:
        waited_s = time.monotonic() - read.since_s
        await asyncio.sleep(min(ASK_AGAIN_S + waited_s / 10, ASK_AGAIN_MAX_S))
        try:
            return await fetch()
        except Error as error:
            if not is_worth_waiting(error):
                raise
            read.error = error


def _is_cancelled(thread_id: int) -> bool:
    """Return whether a thread got Ctrl-C or must die. Linux shows any fatal signal as SIGKILL."""
    with contextlib.suppress(OSError):
        status = Path(f"/proc/{thread_id}/status").read_bytes()
        return any(int(mask, 16) & _CANCELLING for mask in _PENDING.findall(status))
    return False
