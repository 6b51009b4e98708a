"""Finds a moment at which a hostd-fs can be killed without losing a request.

A request that hostd-fs has not read yet waits in the kernel for the next one. A request that it has
read and not answered is lost with it, unless the kernel can send it again (Linux 6.9). So on older
kernels the process is stopped first. If the kernel then counts no request at all, the process holds
none, and cannot read another. This needs no help from it, so it works with every release.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from hostd.linux import libc

SEARCH_S: Final = 0.5
"""One search takes at most so long."""
POLL_S: Final = 0.002
STOPS_MAX: Final = 20
"""One search stops the process at most so often, because each stop delays its readers."""


async def stop_when_idle(pid: int, pidfd: int, is_idle: Callable[[], bool]) -> bool:
    """Return True with the process stopped and idle. Otherwise it goes on running."""
    until_s = time.monotonic() + SEARCH_S
    stops = 0
    while time.monotonic() < until_s and stops < STOPS_MAX:
        if is_idle():
            stops += 1
            with contextlib.ExitStack() as undo:
                undo.callback(resume, pidfd)
                _send(pidfd, signal.SIGSTOP)
                # The order matters: the count proves nothing while the process can still read.
                if await _wait_stopped(pid, until_s) and is_idle():
                    undo.pop_all()
                    return True
        await asyncio.sleep(POLL_S)
    return False


def resume(pidfd: int) -> None:
    """Let a process go on if it is stopped."""
    _send(pidfd, signal.SIGCONT)


def _send(pidfd: int, number: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        libc.pidfd_send_signal(pidfd, number)


async def _wait_stopped(pid: int, until_s: float) -> bool:
    while not _is_stopped(pid):
        if time.monotonic() > until_s:
            return False
        await asyncio.sleep(POLL_S)
    return True


def _is_stopped(pid: int) -> bool:
    """Return whether the main thread, which alone reads requests, is stopped."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"
    except FileNotFoundError, ProcessLookupError:
        return False
