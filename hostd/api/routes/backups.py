"""Routes for full backups."""

from __future__ import annotations

import asyncio

from aiohttp import web

from hostd.api.auth.admission import owner_of
from hostd.api.route import V1, Route, body_of, reply
from hostd.api.routes.cluster import RESTART_AFTER_S
from hostd.api.services import services_of
from hostd.backup.restoring import PENDING
from hostd.control.storage import backups
from hostd.errors import ConflictError
from hostd.model.backups import BackupRequest, BackupRun, BackupSettings, BackupStatus


async def show_backups(request: web.Request) -> web.Response:
    """GET /api/v1/backups."""
    return reply(await backups.show(services_of(request)))


async def plan_backups(request: web.Request) -> web.Response:
    """PATCH /api/v1/backups: a directory is one of the host that is asked."""
    wanted = await body_of(request, BackupSettings)
    await backups.set_plan(services_of(request), wanted, owner_of(request))
    return await show_backups(request)


async def begin_backup(request: web.Request) -> web.Response:
    """POST /api/v1/backups: it goes on without the client."""
    wanted = await body_of(request, BackupRequest)
    return reply(await backups.begin(services_of(request), verify=wanted.verify))


async def take_restored(request: web.Request) -> web.Response:
    """POST /api/v1/backups/restore: the last step of ``hostd restore``."""
    services = services_of(request)
    if not (services.config.data_dir / PENDING).exists():
        raise ConflictError("no restore is prepared on this host", hint="run hostd restore there")
    asyncio.get_running_loop().call_later(RESTART_AFTER_S, services.restart)
    return await show_backups(request)


ROUTES = (
    Route(
        "GET",
        V1 + "/backups",
        show_backups,
        "Show the plan of full backups, and the backups",
        reply=BackupStatus,
        role="admin",
    ),
    Route(
        "PATCH",
        V1 + "/backups",
        plan_backups,
        "Set where backups go, how often, and how many stay",
        request=BackupSettings,
        reply=BackupStatus,
        role="admin",
        here=True,
    ),
    Route(
        "POST",
        V1 + "/backups",
        begin_backup,
        "Begin a full backup",
        request=BackupRequest,
        reply=BackupRun,
        role="admin",
    ),
    Route(
        "POST",
        V1 + "/backups/restore",
        take_restored,
        "Start again with the backup that hostd restore has prepared",
        reply=BackupStatus,
        role="admin",
        here=True,
    ),
)
