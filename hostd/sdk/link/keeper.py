"""The thread that keeps the time for all links of this process, and their goodbye at its exit."""

from __future__ import annotations

import atexit
import os
import threading
import time
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING

from hostd.errors import LinkLostError
from hostd.sdk.platform.sockets import wait_ready
from hostd.shared.link_protocol import SILENCE_S

if TYPE_CHECKING:
    from hostd.sdk.link.link import Link

TICK_S = 0.5
GAP_S = 2.5
"""The most that a gap between two readings of the clock counts for: the process may have slept."""
HURRY_S = 2 * SILENCE_S
"""A program that still runs so long after Ctrl-C has chosen to go on."""
GOODBYE_S = 1.0
"""The exit waits this long for the host's confirmation, and as long again for new carriers."""


class _Keeper:
    """The links of one process. Its thread runs only while there are some."""

    def __init__(self) -> None:
        self.links: set[Link] = set()
        self.closing: deque[Link] = deque()
        self.hurried_until_s = 0.0
        self._lock = threading.RLock()
        self._is_running = False

    def add(self, link: Link) -> None:
        self._release_closed()
        with self._lock:
            self.links.add(link)
            if not self._is_running:
                with suppress(RuntimeError):  # The interpreter is exiting.
                    threading.Thread(target=self._run, name="hostd-links", daemon=True).start()
                    self._is_running = True

    def _release_closed(self) -> None:
        """Read the host's confirmations, so that quick failures do not use up the descriptors."""
        for _ in range(len(self.closing)):
            with suppress(IndexError), (link := self.closing.popleft()).lock:
                link.close()
                link.exchange(is_forced=True)

    def _run(self) -> None:
        before_s = time.monotonic()
        while True:
            time.sleep(TICK_S)
            elapsed_s = min((now_s := time.monotonic()) - before_s, GAP_S)
            before_s = now_s
            self._release_closed()
            for link in self.links.copy():
                with link.lock:
                    link.tick(elapsed_s)
                if link.is_down:
                    link.dialer.check_outage(link)
                if link.is_over:
                    self.links.discard(link)
            with self._lock:
                if not self.links:
                    self._is_running = False
                    return


_keepers: dict[int, _Keeper] = {}
"""By process id: a forked child must leave the links of its parent alone."""


def _own() -> _Keeper:
    return _keepers.get(pid := os.getpid()) or _keepers.setdefault(pid, _Keeper())


def keep(link: Link) -> None:
    """Watch a link until it is over."""
    _own().add(link)


def open_links() -> set[Link]:
    """Return the links of this process. Some may have ended a moment ago."""
    return _own().links.copy()


def close_later(link: Link) -> None:
    """Have a link closed and released soon. Takes no lock, so the garbage collector may call it."""
    if link.pid == os.getpid() and not link.is_over:
        _own().closing.append(link)


def hurry() -> None:
    """Make all threads stop waiting for lost links, because the user has pressed Ctrl-C."""
    _own().hurried_until_s = time.monotonic() + HURRY_S


def is_hurried() -> bool:
    """Return whether ``hurry`` was called a moment ago."""
    return time.monotonic() < _own().hurried_until_s


def wait_for_links() -> bool:
    """Wait while a link of this process is down or in doubt, and return whether one was down."""
    pinged = []
    for link in open_links():
        with link.lock:
            link.drain()  # What arrived before a sleep must not pass for the answer.
            if not (link.is_idle or link.is_over):
                pinged.append((link, link.reads, link.carriers))
                link.ping()
    for link, reads, _ in pinged:
        while link.reads == reads and not (link.is_over or link.is_closed or link.is_idle):
            time.sleep(TICK_S / 10)
    return any(link.carriers > carriers or link.error for link, _, carriers in pinged)


@atexit.register
def say_goodbye(wait_s: float = GOODBYE_S) -> None:
    """Close all links, so that the hosts end this process's work without a grace period."""
    links = open_links()
    for link in links:
        with link.lock:
            link.close(LinkLostError("this process is exiting"))
    if not wait_s:
        return
    with suppress(KeyboardInterrupt):
        until_s = time.monotonic() + wait_s
        left = [each for each in links if not _is_confirmed(each, until_s)]
        if not left:
            return
        from hostd.sdk.link import messages

        # The network may have changed a moment ago, so that only new connections work.
        until_s, untold = time.monotonic() + wait_s, None
        for link in filter(messages.holds_work, left):
            if time.monotonic() < until_s:
                link.dialer.replace_carrier(link, wait_s)
            if not _is_confirmed(link, until_s):
                untold = link
        if untold is not None:
            messages.say_not_told(untold)


def _is_confirmed(link: Link, until_s: float) -> bool:
    with link.lock:
        while (carrier := link.carrier) is not None:
            if not link.exchange(is_forced=True):
                if (left_s := until_s - time.monotonic()) <= 0:
                    break
                wait_ready(carrier.sock, left_s, reads=True, writes=bool(carrier.backlog))
        return link.is_over
