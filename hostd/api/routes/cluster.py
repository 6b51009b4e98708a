"""Routes for the replicated state: its members, its leader, its settings, its backups."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

from aiohttp import web

from hostd.api.auth.admission import owner_of
from hostd.api.auth.ownership import is_exempt
from hostd.api.forwarding import Forwarder, outlast_lead
from hostd.api.route import reply_list, route
from hostd.api.routes.events import add_to_event, note_change
from hostd.api.shared_views import shared_view
from hostd.backup.pause import pause_findings
from hostd.clock import Clock
from hostd.cloud.controller.cloud_pools import CloudPools
from hostd.config import Config
from hostd.control.hosts import cluster_check
from hostd.control.hosts.conditions import condition_findings
from hostd.control.hosts.hosts import Hosts
from hostd.control.lifecycle import Lifecycle
from hostd.control.settings.catalog import SWITCHES, shown_in_events
from hostd.control.settings.follower import SettingsFollower
from hostd.control.settings.lab_settings import LabSettings
from hostd.control.storage.backups import Backups, finding
from hostd.control.storage.content_check import ContentCheck
from hostd.control.storage.copy_reports import CopyReports
from hostd.control.storage.external.monitor import ExternalMonitor
from hostd.errors import ConflictError, InternalError, InvalidError
from hostd.model import BackupInfo, DoctorCheck, LeaderChange, LeaderInfo, MemberInfo
from hostd.model.copies import CopyReport
from hostd.model.lab_settings import LabSetting, SettingChange, SettingEffect
from hostd.model.policy import Policy, PolicyChange
from hostd.peer import Cluster
from hostd.store import StateCopy, Store, recovery, snapshot
from hostd.store.location import state_path

CHUNK_BYTES = 2**20
RESTART_AFTER_S = 0.2
"""For the answer to reach the client."""
STATE = "state.db"


@route("GET /cluster/members", public=False, state_only=True)
async def list_members(store: Store) -> list[MemberInfo]:
    """List the copies of the state."""
    view = store.cluster
    return [
        MemberInfo(
            id=each.member,
            role="voter" if each.member in view.membership.voters else "learner",
            is_leader=each.member == view.leader,
            is_here=each.member == view.member,
            behind=each.behind,
            silent_s=each.silent_s,
        )
        for each in await store.member_states()
    ]


@route("GET /cluster/leader", public=False, here=True, state_only=True)
async def show_leader(store: Store) -> LeaderInfo:
    """Show who leads."""
    view = store.cluster
    return LeaderInfo(member=view.leader, term=view.term)


@route(
    "PUT /cluster/leader",
    public=False,
    role="operator",
    state_only=True,
    event="handed the leadership over",
)
async def move_leader(
    store: Store, lifecycle: Lifecycle, request: web.Request, change: LeaderChange
) -> LeaderInfo:
    """Hand the leadership over."""
    outlast_lead(lifecycle, request)  # The answer comes when this host leads no more.
    old = store.cluster.leader
    await store.transfer_leadership(change.member)
    note_change(request, "leader", old, store.cluster.leader or change.member)
    return await show_leader(store)


@route(
    "GET /cluster/check",
    public=False,
    grows=True,
    reply=DoctorCheck,
    many=True,
    query=(("fresh", "count the copies now; else the last count is used"),),
    here=True,
    state_only=True,
)
async def check_cluster(  # noqa: PLR0913 - one for each part that it uses
    config: Config,
    store: Store,
    clock: Clock,
    cluster: Cluster,
    cloud_pools: CloudPools,
    hosts: Hosts,
    content_check: ContentCheck,
    backups: Backups,
    bucket: ExternalMonitor,
    settings: SettingsFollower,
    forwarder: Forwarder,
    request: web.Request,
) -> web.StreamResponse:
    """What the cluster can bear to lose, and what is wrong.

    The host that is asked finds out whether there is a majority; the leader knows the rest.
    """
    if (failure := await cluster_check.lost_majority(store)) is not None:
        return reply_list([failure, *condition_findings(cluster)])
    if not store.cluster.is_leader:
        return await forwarder.forward(request, await cluster.wait_leader())
    with_paths = is_exempt(request)

    async def compute() -> list[DoctorCheck]:
        found = await cluster_check.findings(store, config.store)
        found += await content_check.findings(
            is_fresh="fresh" in request.query, with_paths=with_paths
        )
        found += condition_findings(cluster)
        found += hosts.bucket_findings()
        found += await settings.findings()
        found += pause_findings(store)
        found.append(finding(await backups.show(), clock.wall_us()))
        return [*found, *await bucket.findings(), *await cloud_pools.findings()]

    return reply_list(await shared_view(request, compute, with_paths))


@route(
    "GET /cluster/copies",
    public=False,
    grows=True,
    query=(("fresh", "count now; else the last count is used"),),
)
async def show_copies(reports: CopyReports, request: web.Request) -> CopyReport:
    """Show how much content lacks copies or is lost, and how far the repair is."""
    if "fresh" not in request.query:
        await reports.require_count()
    return await reports.report(is_fresh="fresh" in request.query, with_paths=is_exempt(request))


@route("GET /cluster/policy", public=False, state_only=True)
async def show_policy(store: Store) -> Policy:
    """Show the cluster's policy."""
    return store.policy


@route(
    "PATCH /cluster/policy",
    public=False,
    role="admin",
    state_only=True,
    event="changed the cluster's policy",
)
async def change_policy(
    store: Store, settings: LabSettings, request: web.Request, wanted: PolicyChange
) -> Policy:
    """Turn ownership, the preemption of jobs or of functions, or Slurm's commands on or off."""
    old = store.policy
    await settings.change_policy(wanted, owner_of(request))
    for key in SWITCHES:
        if (new := getattr(wanted, key)) is not None:
            note_change(request, key, getattr(old, key), new)
    return await show_policy(store)


@route("GET /cluster/settings", public=False, role="admin", state_only=True)
async def list_settings(settings: LabSettings) -> list[LabSetting]:
    """List the lab's settings, and where each value comes from."""
    return await settings.list_all()


@route(
    "PUT /cluster/settings/{id}",
    public=False,
    role="admin",
    state_only=True,
    event="changed the setting {}",
)
async def change_setting(
    settings: LabSettings, request: web.Request, key: str, wanted: SettingChange
) -> LabSetting:
    """Change a setting for all hosts."""
    return await _change(settings, request, key, wanted.value)


@route(
    "DELETE /cluster/settings/{id}",
    public=False,
    role="admin",
    state_only=True,
    event="unset the setting {}",
)
async def unset_setting(settings: LabSettings, request: web.Request, key: str) -> LabSetting:
    """Return a setting to its default."""
    return await _change(settings, request, key, None)


async def _change(
    settings: LabSettings, request: web.Request, key: str, text: str | None
) -> LabSetting:
    old = shown_in_events(key, (await settings.show(key)).value)
    setting = await settings.change(key, text, owner_of(request))
    new = shown_in_events(key, setting.value)
    # Only admins may list the settings, among which are paths and addresses.
    note_change(request, "value", old, new, is_private=True)
    if old == new:  # A login is hidden, so a new one looks the same.
        add_to_event(request, f": value {new}", is_private=True)
    return setting


@route(
    "GET /cluster/settings/{id}/effect",
    public=False,
    role="admin",
    state_only=True,
    query=(("value", "the new value; none: the default"),),
)
async def show_setting_effect(
    settings: LabSettings, request: web.Request, key: str
) -> SettingEffect:
    """Count what a shorter retention would delete."""
    return await settings.effect_of(key, request.query.get("value"))


# --- backups --------------------------------------------------------------------------------------


@route(
    "GET /cluster/backup",
    public=False,
    grows=True,
    media="application/vnd.sqlite3",
    role="admin",
    state_only=True,
    event="downloaded a backup",
)
async def create_backup(config: Config, request: web.Request) -> web.StreamResponse:
    """A copy of the state."""
    async with _scratch(config, "backup") as path:
        copy = partial(snapshot.copy_state, state_path(config.data_dir), path)
        await snapshot.until_cancelled(copy)
        response = web.StreamResponse(headers={"Cache-Control": "no-store"})
        response.content_type = "application/vnd.sqlite3"
        response.content_length = path.stat().st_size
        await response.prepare(request)
        with path.open("rb") as file:
            while chunk := await asyncio.to_thread(file.read, CHUNK_BYTES):
                await response.write(chunk)
        await response.write_eof()
        return response


@route(
    "POST /cluster/backup/verify",
    public=False,
    grows=True,
    role="admin",
    state_only=True,
    event="checked a backup",
)
async def verify_backup(config: Config, request: web.Request) -> BackupInfo:
    """Check the backup in the body."""
    async with _received(config, request) as (path, found):
        return _info(path, found)


@route(
    "POST /cluster/backup/restore",
    public=False,
    grows=True,
    role="admin",
    state_only=True,
    event="restored a backup",
)
async def restore_backup(
    config: Config, cluster: Cluster, lifecycle: Lifecycle, request: web.Request
) -> BackupInfo:
    """Use the backup in the body; the daemon starts again."""
    peers = cluster.peers
    if peers is not None and (others := peers.connected):
        raise ConflictError(
            f"{len(others)} other hosts would go on with the present state of the cluster",
            hint="let them go first (hostd leave on each); they can join again after the restore",
        )
    async with _received(config, request) as (path, found):
        info = _info(path, found)
        os.replace(path, config.data_dir / f"{STATE}.{recovery.STAGED}")
    asyncio.get_running_loop().call_later(RESTART_AFTER_S, lifecycle.restart)
    return info


def _info(path: Path, found: StateCopy) -> BackupInfo:
    return BackupInfo(log_index=found.index, term=found.term, size_bytes=path.stat().st_size)


@contextlib.asynccontextmanager
async def _scratch(config: Config, name: str) -> AsyncIterator[Path]:
    path = config.data_dir / f"{STATE}.{name}-{os.urandom(4).hex()}"
    try:
        yield path
    finally:
        await asyncio.to_thread(path.unlink, missing_ok=True)  # Gigabytes take a while.


@contextlib.asynccontextmanager
async def _received(config: Config, request: web.Request) -> AsyncIterator[tuple[Path, StateCopy]]:
    """The backup in the body, checked."""
    async with _scratch(config, "received") as path:
        with path.open("wb") as file:
            async for chunk in request.content.iter_chunked(CHUNK_BYTES):
                await asyncio.to_thread(file.write, chunk)
        path.chmod(0o600)
        try:
            found = await snapshot.until_cancelled(partial(recovery.verify, path))
        except InternalError as error:
            raise InvalidError(
                "the file is no backup of hostd, or it is damaged",
                hint="hostctl backup create makes one",
            ) from error
        yield path, found
