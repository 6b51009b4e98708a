"""Routes about the host itself."""

from __future__ import annotations

import asyncio
import os
import shutil
from typing import Any

from aiohttp import web

from hostd import __version__
from hostd.api.route import reply, route
from hostd.config import Config
from hostd.control.access.users import Users
from hostd.control.apps.web_addresses import open_endpoint_findings
from hostd.control.gpus import gpu_alerts
from hostd.control.gpus.cuda_reader import driver_findings
from hostd.control.hosts import policy
from hostd.control.hosts.conditions import condition_findings, conditions_of
from hostd.control.hosts.doctor import all_checks
from hostd.control.lifecycle import Lifecycle
from hostd.control.settings.follower import SettingsFollower
from hostd.control.storage.backups import Backups
from hostd.control.storage.external.monitor import ExternalMonitor
from hostd.control.work.containers import Containers
from hostd.fs import CAS, FileSystem
from hostd.functions import Scheduler
from hostd.ids import HostId
from hostd.model import PROTOCOL_VERSION, DoctorCheck, HostStatus
from hostd.peer import Cluster
from hostd.peer.people import PeopleTLS
from hostd.runtime import Runtime
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.store import Store


@route("GET /healthz", public=True, prefix="", without_token=True, here=True)
async def healthz(store: Store) -> web.Response:
    """Whether the daemon answers.

    The status is `ok`, or `failed` from a failed write of its state until its restart.
    """
    return reply({"status": "ok" if store.failure is None else "failed"})


@route("GET /status", public=False, here=True)
async def show_status(  # noqa: PLR0913 - one for each part that it uses
    config: Config,
    host_id: HostId,
    cluster: Cluster,
    lifecycle: Lifecycle,
    cas: CAS,
    fs: FileSystem,
    runtime: Runtime,
    dispatcher: Scheduler,
    tls: PeopleTLS,
    containers: Containers,
    request: web.Request,
) -> HostStatus:
    """This host in one record."""
    statistics: dict[str, Any] = {
        "fs": fs.statistics(),
        "cas": cas.statistics(),
        "scheduler": dispatcher.statistics(),
    }
    if cluster.peers is not None:
        statistics["services"] = cluster.peers.services
    addresses = request.app[ADDRESSES]
    return HostStatus(
        version=__version__,
        protocol_version=PROTOCOL_VERSION,
        host_id=host_id,
        started_at_us=lifecycle.started_at_us,
        data_dir=str(config.data_dir),
        run_dir=str(config.run_dir),
        fs_mode=fs.mode,
        oci_runtime=runtime.program.name,
        listen=addresses[0] if addresses else "",
        url=tls.url_at(addresses[0]) if addresses else "",
        containers=len(await containers.list_containers(everything=False)),
        cpu_count=os.cpu_count() or 1,
        memory_bytes=os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"),
        disk_free_bytes=shutil.disk_usage(config.data_dir).free,
        statistics=statistics,
        conditions=conditions_of(cluster),
    )


@route("GET /doctor", public=False, here=True)
async def doctor(  # noqa: PLR0913 - one for each part that it uses
    config: Config,
    store: Store,
    cluster: Cluster,
    allocator: Allocator,
    monitor: HostMonitor,
    backups: Backups,
    users: Users,
    bucket: ExternalMonitor,
    settings: SettingsFollower,
) -> list[DoctorCheck]:
    """What the host can and lacks."""
    checks = await asyncio.to_thread(all_checks, config)
    checks += condition_findings(cluster)
    checks += await backups.lab_findings()
    checks += [] if cluster.is_guest else await users.findings()
    checks += [] if cluster.is_guest else await open_endpoint_findings(store)
    checks += await settings.findings()
    checks += await bucket.findings()
    checks += driver_findings(allocator)
    checks += gpu_alerts.findings(allocator, monitor)
    checks += _clock_findings(cluster.host_id, cluster)
    return [*checks, *policy.findings(store.policy)]


@route("GET /clocks", public=False, here=True)
async def compare_clocks(host_id: HostId, cluster: Cluster) -> list[DoctorCheck]:
    """Whether the clocks of this host and the others agree."""
    return _clock_findings(host_id, cluster)


def _clock_findings(host_id: HostId, cluster: Cluster) -> list[DoctorCheck]:
    own = cluster.hosts.get(host_id)
    return cluster.agreed_clock.findings(own.name if own is not None else "this host")


ADDRESSES: web.AppKey[list[str]] = web.AppKey("addresses", list)
"""``host:port`` of each TCP socket that the API listens on."""
