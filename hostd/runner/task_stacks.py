"""Prints where the tasks of the event loop wait, which a dump of the threads does not show.

The daemon sends SIGURG shortly before an input's timeout, and ``faulthandler`` prints the threads.
The tasks follow in the same format, which ``hostd/functions/stacks.py`` reads.
"""

from __future__ import annotations

import asyncio
import faulthandler
import os
import signal
from typing import Any

TASKS_MAX = 20


def print_at_signal(loop: asyncio.AbstractEventLoop) -> None:
    """Let the signal also print the tasks of this loop. Only the main thread may call this."""

    def print_tasks(_number: int, _frame: object) -> None:
        for task in list(asyncio.all_tasks(loop))[:TASKS_MAX]:
            lines = [f"Task 0x{id(task):x} (most recent call first):", *_frames(task.get_coro())]
            os.write(2, "".join(f"{line}\n" for line in lines).encode(errors="replace"))

    faulthandler.unregister(signal.SIGURG)
    signal.signal(signal.SIGURG, print_tasks)
    faulthandler.register(signal.SIGURG, file=2, chain=True)


def _frames(coroutine: Any) -> list[str]:
    """Return the chain of what a coroutine awaits, the innermost first."""
    found = []
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        code = frame.f_code
        found.append(f'  File "{code.co_filename}", line {frame.f_lineno} in {code.co_name}')
        coroutine = coroutine.cr_await
    return found[::-1]
