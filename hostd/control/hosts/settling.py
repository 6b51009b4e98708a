"""Whether an instance can be terminated without a loss.

A container leaves the ledger when its processes end. Its last files, commits and log lines reach
the lab after that.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hostd.errors import Error
from hostd.peer import Cluster
from hostd.peer.reports import REPORT, Ask, HostReport

if TYPE_CHECKING:
    from hostd.ids import HostId


async def is_settled(cluster: Cluster, host_id: HostId) -> bool:
    """Whether a host says that it runs and saves nothing."""
    if (peers := cluster.peers) is None:
        return False
    try:
        report = await peers.request(host_id, REPORT, Ask(with_allocations=True), HostReport)
    except Error:
        return False
    return not (report.allocations or report.saving)
