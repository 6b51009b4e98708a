"""Routes for full backups."""

from __future__ import annotations

import asyncio

from aiohttp import web

from hostd.api.auth.admission import Owner
from hostd.api.route import route
from hostd.api.routes.cluster import RESTART_AFTER_S
from hostd.api.routes.events import add_to_event, note_differences
from hostd.backup.restoring import PENDING
from hostd.config import Config
from hostd.control.lifecycle import Lifecycle
from hostd.control.storage.backups import Backups
from hostd.errors import ConflictError
from hostd.model.backups import BackupRequest, BackupRun, BackupSettings, BackupStatus


@route("GET /backups", public=False, role="admin")
async def show_backups(backups: Backups) -> BackupStatus:
    """Show the plan of full backups, and the backups."""
    return await backups.show()


@route(
    "PATCH /backups",
    public=False,
    grows=True,
    role="admin",
    here=True,
    event="changed the plan of backups",
)
async def plan_backups(
    backups: Backups, request: web.Request, owner: Owner, wanted: BackupSettings
) -> BackupStatus:
    """Set where backups go, how often, and how many stay.

    A directory means one on the host that is asked.
    """
    old = (await show_backups(backups)).plan
    await backups.set_plan(wanted, owner)
    status = await show_backups(backups)
    add_to_event(request, "" if wanted.passphrase is None else " and their passphrase")
    note_differences(request, old, status.plan, is_private=True)
    return status


@route("POST /backups", public=False, role="admin", event="asked for a backup")
async def begin_backup(backups: Backups, wanted: BackupRequest) -> BackupRun:
    """Begin a full backup.

    The backup goes on without the client.
    """
    return await backups.begin(verify=wanted.verify)


@route(
    "POST /backups/restore", public=False, role="admin", here=True, event="restored a full backup"
)
async def take_restored(
    config: Config, lifecycle: Lifecycle, backups: Backups, request: web.Request
) -> BackupStatus:
    """Start again with the backup that hostd restore has prepared.

    This is the last step of ``hostd restore``.
    """
    if not (config.data_dir / PENDING).exists():
        raise ConflictError("no restore is prepared on this host", hint="run hostd restore there")
    asyncio.get_running_loop().call_later(RESTART_AFTER_S, lifecycle.restart)
    return await show_backups(backups)
