"""Keeps a daemon's nft table, its gate and forwarding in the kernel, whoever removes them.

The keeper knows all that belongs into the table, and counts the transactions that change it: one
more than it made itself is another program's, and the table is loaded anew. No listing is compared,
so a flushed chain, a deleted element and an old copy from /etc/nftables.conf are all the same case,
with every version of nft.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Set
from ipaddress import IPv4Address

from hostd.log import get_logger
from hostd.runtime.firewall import xfrm
from hostd.runtime.firewall.firewall import FirewallError, Limit, Nft, Rules
from hostd.runtime.firewall.ip_forwarding import GUARD_TABLE, IPForwarding
from hostd.runtime.firewall.nft_monitor import NftMonitor
from hostd.runtime.naming import Names

log = get_logger(__name__)

TABLE, GATE, FORWARDING = "the nft table", "the IPsec policies", "net.ipv4.ip_forward"
GUARD = "the rules against routing"
"""What can be restored, in words."""
CHANGE_ATTEMPTS = 4
"""A restart of nftables flushes twice, and each flush can come between a look and a change."""


class FirewallKeeper:
    """The firewall of one daemon. For one thread at a time; methods raise ``OSError``."""

    def __init__(
        self,
        names: Names,
        nft: Nft,
        forwarding: IPForwarding,
        *,
        restored: Callable[[str], None],
        others_changed: Callable[[], None],
    ) -> None:
        """Subscribe to the kernel's notifications.

        Args:
            names: of the daemon.
            nft: stays the caller's.
            forwarding: is switched on by ``start``, and kept on.
            restored: told what was put back.
            others_changed: called when a table changed that is no daemon's.
        """
        self.monitor = NftMonitor()
        self._names, self._nft, self._forwarding = names, nft, forwarding
        self._has_guard_changed = False
        self._restored, self._others_changed = restored, others_changed
        self._rules: Rules | None = None
        self._opened: dict[IPv4Address, tuple[IPv4Address, ...]] = {}
        self._limited: dict[IPv4Address, Limit] = {}
        self.gang_hosts: Set[str] = frozenset()
        """Whose packets for gangs are taken; set before ``start``, then by ``admit_gangs``."""
        self._has_gate = False
        self._is_damaged = False
        self._is_unsure = False
        """Notifications were lost or a change was refused, so the table may be damaged."""

    @property
    def rules(self) -> Rules:
        """The parameters of the table."""
        assert self._rules is not None, "not started"
        return self._rules

    def start(self, rules: Rules, limited: Mapping[IPv4Address, Limit], *, adopts: bool) -> None:
        """Load the table, then put up the gate: containers that run never lack their marks.

        Args:
            rules: of the table.
            limited: limits of containers that go on.
            adopts: an earlier daemon has left its table for them.
        """
        was_lost = adopts and not self._has_table()
        self._limited = dict(limited)
        self.load(rules)
        xfrm.subject_to_gate(rules.bridge)
        try:
            xfrm.ensure_gate(self._names, rules.pool)
            self._has_gate = True
        except OSError as error:
            log.warning("containers reach this host whenever the nft rules are flushed",
                        error=str(error), fix="modprobe xfrm_user")  # fmt: skip
        self._forwarding.start()
        if was_lost:
            self._restored(TABLE)

    def close(self) -> None:
        """Stop keeping; what is in the kernel stays."""
        self.monitor.close()

    def load(self, rules: Rules) -> None:
        """Make the table anew, in one transaction: no container is ever without its limit."""
        self._note(own=0)
        commands = [rules.load(), rules.admit_gangs(frozenset(), self.gang_hosts)]
        commands += [rules.limit(source, None, each) for source, each in self._limited.items()]
        commands += [rules.open_addresses(source, each) for source, each in self._opened.items()]
        self._nft.run("".join(commands))
        self._rules = rules
        was_damaged, self._is_damaged = self._is_damaged, False
        self._note(own=1)
        self._is_unsure = False  # A huge table alone can fill the monitor's buffer.
        if was_damaged:
            self._restored(TABLE)

    def repair(self) -> None:
        """Put back whatever another program has removed or changed."""
        self._repair_table()
        if self._has_gate and xfrm.ensure_gate(self._names, self.rules.pool):
            self._restored(GATE)
        has_changed, self._has_guard_changed = self._has_guard_changed, False
        if self._forwarding.repair_guard(has_changed=has_changed):
            self._restored(GUARD)
        if self._forwarding.switch_on():
            self._restored(FORWARDING)

    def open(self, source: IPv4Address, targets: tuple[IPv4Address, ...]) -> None:
        """Let one container reach addresses in closed ranges."""
        self._change(self.rules.open_addresses(source, targets))
        self._opened[source] = tuple(dict.fromkeys((*self._opened.get(source, ()), *targets)))

    def limit(self, source: IPv4Address, limit: Limit | None) -> None:
        """Replace a container's limit; after an error the old one holds."""
        self._change(self.rules.limit(source, self._limited.get(source), limit))
        if limit is None:
            self._limited.pop(source, None)
        else:
            self._limited[source] = limit

    def admit_gangs(self, hosts: Set[str]) -> None:
        """Replace ``gang_hosts``; after an error the old ones hold."""
        self._change(self.rules.admit_gangs(self.gang_hosts, hosts))
        self.gang_hosts = hosts

    def forget(self, source: IPv4Address) -> None:
        """Remove all that was opened or limited for an address."""
        targets = self._opened.get(source, ())
        undo = self.rules.close_addresses(source, targets) if targets else ""
        try:
            self._change(undo + self.rules.limit(source, self._limited.get(source), None))
        finally:  # After an error the next repair loads the table without them.
            self._opened.pop(source, None)
            self._limited.pop(source, None)

    def take_denied(self) -> list[tuple[str, str, str]]:
        """Source, destination and port of what was refused since the last call."""
        self._repair_table()
        name = f"inet {self.rules.table} denied4"
        found = re.findall(r"([\d.]+) \. ([\d.]+) \. (\d+)", self._nft.run(f"list set {name}\n"))
        if found:
            elements = ", ".join(" . ".join(each) for each in found)
            self._nft.run(f"delete element {name} {{ {elements} }}\n")
            self._note(own=1)
        return found

    def _change(self, commands: str) -> None:
        if not commands:
            return
        for attempt in range(1, CHANGE_ATTEMPTS + 1):
            try:
                self._repair_table()
                self._nft.run(commands)
            except FirewallError:
                # A table is gone a moment before the kernel says so.
                self._is_unsure = True
                if attempt == CHANGE_ATTEMPTS:
                    raise
            else:
                self._note(own=1)
                return

    def _repair_table(self) -> None:
        """Load the table if it may not be as it should."""
        self._note(own=0)
        if self._is_unsure and not self._has_table():
            self._is_damaged = True
        if self._is_damaged or self._is_unsure:
            self.load(self.rules)

    def _note(self, *, own: int) -> None:
        """Read the notifications, among which are so many transactions of the keeper's own."""
        changes, table = self.monitor.read(), self._names.nft_table
        if sum(table in each for each in changes.transactions) > own:
            self._is_damaged = True
        if not changes.is_whole:
            self._is_unsure = True
        changed = set[str]().union(*changes.transactions)
        if not changes.is_whole or GUARD_TABLE in changed:
            self._has_guard_changed = True
        if not changes.is_whole or any(not name.startswith("hostd_") for name in changed):
            self._others_changed()

    def _has_table(self) -> bool:
        return f"table inet {self._names.nft_table}" in self._nft.run("list tables").splitlines()
