"""Routes about the host itself."""

from __future__ import annotations

import asyncio
import os
import shutil
from typing import Any

from aiohttp import web

from hostd import __version__
from hostd.api.route import reply, route
from hostd.control.gpus import gpu_alerts
from hostd.control.hosts import policy
from hostd.control.hosts.doctor import all_checks
from hostd.control.services import Services
from hostd.control.storage import backups
from hostd.control.work.containers import list_containers
from hostd.model import PROTOCOL_VERSION, DoctorCheck, HostStatus


@route("GET /healthz", prefix="", public=True, here=True)
async def healthz() -> web.Response:
    """Whether the daemon answers.

    The daemon answers.
    """
    return reply({"status": "ok"})


@route("GET /status", here=True)
async def show_status(services: Services, request: web.Request) -> HostStatus:
    """This host in one record."""
    config = services.config
    statistics: dict[str, Any] = {
        "fs": services.fs.statistics(),
        "cas": services.cas.statistics(),
        "scheduler": services.scheduler.statistics(),
    }
    if services.cluster.peers is not None:
        statistics["services"] = services.cluster.peers.services
    addresses = request.app[ADDRESSES]
    return HostStatus(
        version=__version__,
        protocol_version=PROTOCOL_VERSION,
        host_id=services.host_id,
        started_at_us=services.started_at_us,
        data_dir=str(config.data_dir),
        run_dir=str(config.run_dir),
        fs_mode=services.fs.mode,
        oci_runtime=services.runtime.program.name,
        listen=addresses[0] if addresses else "",
        url=services.tls.url_at(addresses[0]) if addresses else "",
        containers=len(await list_containers(services, everything=False)),
        cpu_count=os.cpu_count() or 1,
        memory_bytes=os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"),
        disk_free_bytes=shutil.disk_usage(config.data_dir).free,
        statistics=statistics,
    )


@route("GET /doctor", here=True)
async def doctor(services: Services) -> list[DoctorCheck]:
    """What the host can and lacks.

    What this host can and lacks, with fixes.
    """
    checks = await asyncio.to_thread(all_checks, services.config)
    checks += await backups.lab_findings(services)
    checks += gpu_alerts.findings(services)
    checks += _clock_findings(services)
    return [*checks, *policy.findings(services.store.policy)]


@route("GET /clocks", here=True)
async def compare_clocks(services: Services) -> list[DoctorCheck]:
    """Whether the clocks of this host and the others agree."""
    return _clock_findings(services)


def _clock_findings(services: Services) -> list[DoctorCheck]:
    own = services.cluster.hosts.get(services.host_id)
    return services.cluster.agreed_clock.findings(own.name if own is not None else "this host")


ADDRESSES: web.AppKey[list[str]] = web.AppKey("addresses", list)
"""``host:port`` of each TCP socket that the API listens on."""
