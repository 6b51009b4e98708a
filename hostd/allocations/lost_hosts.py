"""The one policy for lasting work whose host is away, drained or removed.

The leader waits for a silent host as long as the work had run, within that host's bounds
(``runtime/patience.py``), which apply to the inputs of functions too. After that the attempt is
*overdue*. A job then runs elsewhere as soon as there is room; other work is given up.

A host that is connected with another release is not silent. Its work runs on, and the wait for it
begins anew for as long as the host waits for its upgrade. The same holds for a job that has exited,
for as long as the deputy of its host's daemon says so (``jobs/deputy.py``).
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal, NamedTuple

from hostd.clock import Clock
from hostd.ids import HostId
from hostd.peer.joining import parse_address
from hostd.runtime.patience import Patience
from hostd.store import EMPTIED

if TYPE_CHECKING:
    from hostd.peer import Cluster

Finding = Literal["drained", "overdue", "removed"]


class HostState(NamedTuple):
    """What the attempts on a host must know of it."""

    name: str
    is_connected: bool
    is_removed: bool
    is_drained: bool
    """The deadline of its drain is over."""
    patience_s: Callable[[float], float]
    """How long work of an age is waited for."""
    address: str = ""
    """Without a port."""
    has_other_release: bool = False
    """It answers, but takes no part in the lab until it is upgraded."""
    drain_until_us: int = 0
    """When a drain stops what still runs there; 0 if the host is not being emptied."""
    exited: Collection[str] = ()
    """Its daemon is away, but its machine is up and has the ends of these attempts."""

    def cause(self, finding: Finding) -> str:
        """Return a finding in the words of the attempt's owner."""
        silence = "waits for its upgrade" if self.has_other_release else "did not answer"
        return {
            "drained": f"its host {self.name} is being drained",
            "overdue": f"its host {self.name} {silence}",
            "removed": "its host was removed from the cluster",
        }[finding]


def check_host(
    host: HostState,
    started_at_us: int,
    waits_until_us: int | None,
    now_us: int,
    *,
    at_least_s: float = 0,
    is_end_kept: bool = False,
) -> tuple[int | None, Finding | None]:
    """Return until when an attempt's host is waited for, and what must happen now. Pure.

    Args:
        waits_until_us: the first result of the last call; None while the host is there.
        at_least_s: the shortest wait, for work that nothing can start in place of.
        is_end_kept: the attempt has exited, and its end needs nothing but the host's next daemon.
    """
    if host.is_removed:
        return waits_until_us, "removed"
    if host.is_connected:
        return None, "drained" if host.is_drained else None
    is_renewed = host.has_other_release or is_end_kept
    if waits_until_us is None or is_renewed:
        wait_s = max(host.patience_s((now_us - started_at_us) / 1e6), at_least_s)
        waits_until_us = now_us + round(wait_s * 1e6)
    is_overdue = waits_until_us <= now_us and not is_renewed
    return waits_until_us, "overdue" if is_overdue else None


@dataclass(frozen=True, slots=True)
class HostStates:
    """Describes the cluster's hosts as the leader sees them at present."""

    cluster: Cluster
    clock: Clock
    patience_of: Callable[[HostId], Patience]

    def of(self, host_id: HostId) -> HostState:
        """Return the state of one host."""
        cluster, row = self.cluster, self.cluster.hosts.get(host_id)
        peers = cluster.peers
        is_connected = host_id == cluster.host_id or (
            peers is not None and host_id in peers.connected
        )
        is_emptied = row is not None and row.state in EMPTIED
        name = host_id if row is None else row.name
        if sum(each.name == name for each in cluster.hosts.values()) > 1:
            name += f" ({host_id})"
        return HostState(
            name=name,
            is_connected=is_connected,
            is_removed=row is None and not is_connected,
            is_drained=is_emptied
            and row is not None
            and row.drain_until_us <= self.clock.wall_us(),
            drain_until_us=row.drain_until_us if is_emptied and row is not None else 0,
            patience_s=self.patience_of(host_id).wait_s,
            address="" if row is None else parse_address(row.address)[0],
            has_other_release=host_id in cluster.other_releases(),
            exited=() if is_connected else cluster.heard_exits.of(host_id),
        )
