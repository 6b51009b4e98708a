"""Routes about the host itself."""

from __future__ import annotations

import asyncio
import os
import shutil
from typing import Any

from aiohttp import web

from hostd import __version__
from hostd.api.route import V1, Route, reply, reply_list
from hostd.api.services import services_of
from hostd.control.gpus import gpu_alerts
from hostd.control.hosts import policy
from hostd.control.hosts.doctor import all_checks
from hostd.control.services import Services
from hostd.control.storage import backups
from hostd.control.work.containers import list_containers
from hostd.model import PROTOCOL_VERSION, DoctorCheck, HostStatus


async def healthz(request: web.Request) -> web.Response:
    """GET /healthz: the daemon answers."""
    return reply({"status": "ok"})


async def show_status(request: web.Request) -> web.Response:
    """GET /api/v1/status."""
    services = services_of(request)
    config = services.config
    statistics: dict[str, Any] = {
        "fs": services.fs.statistics(),
        "cas": services.cas.statistics(),
        "scheduler": services.scheduler.statistics(),
    }
    if services.cluster.peers is not None:
        statistics["services"] = services.cluster.peers.services
    addresses = request.app[ADDRESSES]
    return reply(
        HostStatus(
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
    )


async def doctor(request: web.Request) -> web.Response:
    """GET /api/v1/doctor: what this host can and lacks, with fixes."""
    services = services_of(request)
    checks = await asyncio.to_thread(all_checks, services.config)
    checks += await backups.lab_findings(services)
    checks += gpu_alerts.findings(services)
    checks += _clock_findings(services)
    return reply_list([*checks, *policy.findings(services.store.policy)])


async def compare_clocks(request: web.Request) -> web.Response:
    """GET /api/v1/clocks."""
    return reply_list(_clock_findings(services_of(request)))


def _clock_findings(services: Services) -> list[DoctorCheck]:
    own = services.cluster.hosts.get(services.host_id)
    return services.cluster.agreed_clock.findings(own.name if own is not None else "this host")


ADDRESSES: web.AppKey[list[str]] = web.AppKey("addresses", list)
"""``host:port`` of each TCP socket that the API listens on."""

ROUTES = (
    Route("GET", "/healthz", healthz, "Whether the daemon answers", public=True, here=True),
    Route(
        "GET",
        V1 + "/status",
        show_status,
        "This host in one record",
        reply=HostStatus,
        here=True,
    ),
    Route(
        "GET",
        V1 + "/doctor",
        doctor,
        "What the host can and lacks",
        reply=DoctorCheck,
        many=True,
        here=True,
    ),
    Route(
        "GET",
        V1 + "/clocks",
        compare_clocks,
        "Whether the clocks of this host and the others agree",
        reply=DoctorCheck,
        many=True,
        here=True,
    ),
)
