"""Runs the deputy of the daemon (``jobs/deputy.py``) while the daemon is away.

hostd-fs does this, because it stays for as long as any job has files that are not saved.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final

import trio

from hostd.fs.link import DaemonLink
from hostd.log import get_logger

log = get_logger(__name__)

AWAY_S: Final = 5.0
"""An ordinary restart is over by then, and needs no deputy."""
STEADY_S: Final = 30.0
"""A daemon that ends sooner does not count as back, since it may fail at each start."""


async def keep_deputy(link: DaemonLink, run_dir: Path) -> None:
    """Start and end a deputy for each absence of the daemon, until this is cancelled."""
    while True:
        await link.wait_until(is_linked=False)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_run_deputy, link, run_dir)
            await _wait_steady(link)
            nursery.cancel_scope.cancel()


async def _wait_steady(link: DaemonLink) -> None:
    while True:
        await link.wait_until(is_linked=True)
        with trio.move_on_after(STEADY_S) as limit:
            await link.wait_until(is_linked=False)
        if limit.cancelled_caught:
            return


async def _run_deputy(link: DaemonLink, run_dir: Path) -> None:
    command = [sys.executable, "-m", "hostd.jobs.deputy", str(run_dir), str(os.getpid())]
    while True:
        await trio.sleep(AWAY_S)
        await link.wait_until(is_linked=False)
        try:
            await trio.run_process(command, check=False)
        except OSError as error:
            log.warning("the daemon has no deputy", why=str(error))
        await link.wait_until(is_linked=True)  # Only a daemon can start further jobs.
