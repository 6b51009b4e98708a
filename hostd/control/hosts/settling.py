"""Whether an instance can be terminated without a loss.

A container leaves the ledger when its processes end. Its last files, commits and log lines reach
the lab after that.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hostd.allocations.log_copies import LogCopies
from hostd.errors import Error
from hostd.peer import Cluster
from hostd.peer.reports import REPORT, Ask, HostReport

if TYPE_CHECKING:
    from hostd.ids import HostId


async def is_settled(cluster: Cluster, job_log_copies: LogCopies, host_id: HostId) -> bool:
    """Whether a host says that it runs and saves nothing; then its jobs' logs are fetched too."""
    if (peers := cluster.peers) is None:
        return False
    try:
        report = await peers.request(host_id, REPORT, Ask(with_allocations=True), HostReport)
    except Error:
        return False
    if report.allocations or report.saving:
        return False
    await job_log_copies.catch_up_host(host_id)
    return True
