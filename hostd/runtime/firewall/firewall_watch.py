"""The two threads that notice when another program changes the firewall.

``hostd-firewall`` has hostd's own rules repaired as soon as the kernel tells of a change.
``hostd-host-firewalls`` keeps the way through the host's other firewalls; their programs take
seconds, for which the first must not wait. Both also look every few seconds: IPsec policies,
sysctls and iptables-legacy change without a notification here.
"""

from __future__ import annotations

import select
import socket
import threading
from collections.abc import Callable
from functools import partial

from hostd.log import get_logger
from hostd.runtime.firewall import host_firewalls

log = get_logger(__name__)

LOOK_EVERY_S = 2.0
PAUSE_S = 0.05
"""After each repair: a program that changes rules without end must not keep a core busy."""
SETTLE_S = 0.5
"""After a change of another firewall, which comes as many transactions."""
RETRY_LOOKS = 5
"""Looks until a firewall that refused is asked again, although nothing has changed."""
END_TIMEOUT_S = 30.0


class FirewallWatch:
    """Watches from ``begin`` to ``end``."""

    def __init__(self, bridge: str, *, admitted: Callable[[str], None]) -> None:
        """``admitted`` is told the name of a firewall in which the way had to be made anew."""
        self._bridge = bridge
        self._admitted = admitted
        self._ending = threading.Event()
        self._changed = threading.Event()
        self._wake: socket.socket | None = None
        self._threads: list[threading.Thread] = []
        self._problems: dict[str, str] = {}

    def others_changed(self) -> None:
        """Have the host's other firewalls looked at; from any thread."""
        self._changed.set()

    def begin(self, monitor_fd: int, repair: Callable[[], None]) -> None:
        """Make the way through the host's firewalls, which takes a moment, and start watching.

        Args:
            monitor_fd: readable when an nft table has changed, until ``repair`` has run.
            repair: puts hostd's own rules back.
        """
        for name in self._admit(with_nft=True):
            log.info("containers let through the host's firewall", firewall=name)
        self._wake, woken = socket.socketpair()
        for name, work in (
            ("hostd-firewall", partial(self._watch_own, monitor_fd, woken, repair)),
            ("hostd-host-firewalls", self._watch_others),
        ):
            self._threads.append(threading.Thread(target=work, name=name, daemon=True))
            self._threads[-1].start()

    def end(self) -> None:
        """Stop watching, and wait for what is under way."""
        self._ending.set()
        self._changed.set()
        if self._wake is not None:
            self._wake.close()
        for thread in self._threads:
            thread.join(END_TIMEOUT_S)

    def _watch_own(self, monitor_fd: int, woken: socket.socket, repair: Callable[[], None]) -> None:
        with woken:
            poll = select.poll()
            poll.register(monitor_fd, select.POLLIN)
            poll.register(woken, select.POLLIN)
            while not self._ending.wait(PAUSE_S):
                poll.poll(LOOK_EVERY_S * 1_000)
                if not self._ending.is_set():
                    self._attempt("hostd", repair)

    def _watch_others(self) -> None:
        looks = 0
        while True:
            has_changed = self._changed.wait(LOOK_EVERY_S)
            if self._ending.wait(SETTLE_S if has_changed else 0):
                return
            has_changed = self._changed.is_set()
            if has_changed:
                self._changed.clear()
            looks += 1
            retries = bool(self._problems) and looks % RETRY_LOOKS == 0
            for name in self._admit(with_nft=has_changed or retries):
                self._admitted(name)

    def _admit(self, *, with_nft: bool) -> list[str]:
        """Make the way wherever it lacks; the names of those firewalls."""
        bridge, tables = self._bridge, list[str]()
        if with_nft:
            self._attempt("nft", lambda: tables.extend(host_firewalls.nft_tables()))
        steps: dict[str, Callable[[], bool]] = {}
        if host_firewalls.has_legacy_table():
            steps["iptables-legacy"] = partial(host_firewalls.admit_to_iptables, "legacy", bridge)
        if host_firewalls.IPTABLES_TABLE in tables:
            steps["iptables"] = partial(host_firewalls.admit_to_iptables, "nft", bridge)
        if host_firewalls.FIREWALLD_TABLE in tables:
            steps["firewalld"] = partial(host_firewalls.admit_to_firewalld, bridge)
        return [name for name, step in steps.items() if self._attempt(name, step)]

    def _attempt(self, firewall: str, step: Callable[[], bool | None]) -> bool:
        """What a step returns; False after an error, which is logged once while it lasts."""
        try:
            result = step()
        except OSError as error:
            if self._problems.get(firewall) != str(error):
                log.warning("firewall not set: containers may have no network", firewall=firewall,
                            error=str(error), hint="run hostd doctor")  # fmt: skip
            self._problems[firewall] = str(error)
            return False
        self._problems.pop(firewall, None)
        return bool(result)
