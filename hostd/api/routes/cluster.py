"""Routes for the replicated state: its members, its leader, its policy, its backups."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator
from pathlib import Path

from aiohttp import web

from hostd.api.forwarding import forward
from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.cloud import cloud
from hostd.control.hosts import cluster_check, policy
from hostd.control.services import Services
from hostd.control.storage import backups
from hostd.errors import ConflictError, InternalError, InvalidError
from hostd.model import BackupInfo, DoctorCheck, LeaderChange, LeaderInfo, MemberInfo
from hostd.model.policy import Policy, PolicyChange
from hostd.store import StateCopy, recovery, snapshot

CHUNK_BYTES = 2**20
ELECTION_S = 5.0
"""For the new leader to be known."""
RESTART_AFTER_S = 0.2
"""For the answer to reach the client."""
STATE = "state.db"


async def list_members(request: web.Request) -> web.Response:
    """GET /api/v1/cluster/members."""
    store = services_of(request).store
    view = store.cluster
    return reply_list(
        [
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
    )


async def show_leader(request: web.Request) -> web.Response:
    """GET /api/v1/cluster/leader."""
    view = services_of(request).store.cluster
    return reply(LeaderInfo(member=view.leader, term=view.term))


async def move_leader(request: web.Request) -> web.Response:
    """PUT /api/v1/cluster/leader: hand the leadership over."""
    change = await body_of(request, LeaderChange)
    services = services_of(request)
    if request.transport is not None:
        services.led.discard(request.transport)  # The answer comes when this host leads no more.
    await services.store.transfer_leadership(change.member)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(ELECTION_S):
            async for view in services.store.watch():
                if view.leader:
                    break
    return await show_leader(request)


async def check_cluster(request: web.Request) -> web.StreamResponse:
    """GET /api/v1/cluster/check: what the cluster can bear to lose, and what is wrong.

    The host that is asked finds out whether there is a majority; the leader knows the rest.
    """
    services = services_of(request)
    if (failure := await cluster_check.lost_majority(services.store)) is not None:
        return reply_list([failure])
    if not services.store.cluster.is_leader:
        return await forward(services, request, await services.cluster.wait_leader())
    found = await cluster_check.findings(services.store, services.config.store)
    found += await services.content.findings(services, is_fresh="fresh" in request.query)
    found.append(backups.finding(await backups.show(services), services.clock.wall_us()))
    return reply_list([*found, *await cloud.findings(services)])


async def show_policy(request: web.Request) -> web.Response:
    """GET /api/v1/cluster/policy."""
    return reply(services_of(request).store.policy)


async def change_policy(request: web.Request) -> web.Response:
    """PATCH /api/v1/cluster/policy."""
    await policy.change(services_of(request), await body_of(request, PolicyChange))
    return await show_policy(request)


# --- backups --------------------------------------------------------------------------------------


async def create_backup(request: web.Request) -> web.StreamResponse:
    """GET /api/v1/cluster/backup: a copy of the state of this moment."""
    services = services_of(request)
    async with _scratch(services, "backup") as path:
        await asyncio.to_thread(snapshot.copy_state, services.config.data_dir / STATE, path)
        response = web.StreamResponse(headers={"Cache-Control": "no-store"})
        response.content_type = "application/vnd.sqlite3"
        response.content_length = path.stat().st_size
        await response.prepare(request)
        with path.open("rb") as file:
            while chunk := await asyncio.to_thread(file.read, CHUNK_BYTES):
                await response.write(chunk)
        await response.write_eof()
        return response


async def verify_backup(request: web.Request) -> web.Response:
    """POST /api/v1/cluster/backup/verify: the body is a backup."""
    async with _received(request) as (path, found):
        return reply(_info(path, found))


async def restore_backup(request: web.Request) -> web.Response:
    """POST /api/v1/cluster/backup/restore: the daemon starts again, with this state."""
    services = services_of(request)
    peers = services.cluster.peers
    if peers is not None and (others := peers.connected):
        raise ConflictError(
            f"{len(others)} other hosts would go on with the present state of the cluster",
            hint="let them go first (hostd leave on each); they can join again after the restore",
        )
    async with _received(request) as (path, found):
        info = _info(path, found)
        os.replace(path, services.config.data_dir / f"{STATE}.{recovery.STAGED}")
    asyncio.get_running_loop().call_later(RESTART_AFTER_S, services.restart)
    return reply(info)


def _info(path: Path, found: StateCopy) -> BackupInfo:
    return BackupInfo(log_index=found.index, term=found.term, size_bytes=path.stat().st_size)


@contextlib.asynccontextmanager
async def _scratch(services: Services, name: str) -> AsyncIterator[Path]:
    path = services.config.data_dir / f"{STATE}.{name}-{os.urandom(4).hex()}"
    try:
        yield path
    finally:
        path.unlink(missing_ok=True)


@contextlib.asynccontextmanager
async def _received(request: web.Request) -> AsyncIterator[tuple[Path, StateCopy]]:
    """The backup in the body, checked."""
    async with _scratch(services_of(request), "received") as path:
        with path.open("wb") as file:
            async for chunk in request.content.iter_chunked(CHUNK_BYTES):
                await asyncio.to_thread(file.write, chunk)
        path.chmod(0o600)
        try:
            found = await asyncio.to_thread(recovery.verify, path)
        except InternalError as error:
            raise InvalidError(
                "the file is no backup of hostd, or it is damaged",
                hint="hostctl backup create makes one",
            ) from error
        yield path, found


ROUTES = (
    Route(
        "GET",
        V1 + "/cluster/members",
        list_members,
        "List the copies of the state",
        reply=MemberInfo,
        many=True,
    ),
    Route(
        "GET", V1 + "/cluster/leader", show_leader, "Show who leads", reply=LeaderInfo, here=True
    ),
    Route(
        "PUT",
        V1 + "/cluster/leader",
        move_leader,
        "Hand the leadership over",
        request=LeaderChange,
        reply=LeaderInfo,
        role="operator",
    ),
    Route(
        "GET",
        V1 + "/cluster/check",
        check_cluster,
        "What the cluster can bear to lose, and what is wrong",
        reply=DoctorCheck,
        many=True,
        query=(("fresh", "look for missing content now; else that may be a minute old"),),
        here=True,
    ),
    Route("GET", V1 + "/cluster/policy", show_policy, "Show the cluster's policy", reply=Policy),
    Route(
        "PATCH",
        V1 + "/cluster/policy",
        change_policy,
        "Turn ownership, preemption or Slurm's commands on or off",
        request=PolicyChange,
        reply=Policy,
        role="admin",
    ),
    Route(
        "GET",
        V1 + "/cluster/backup",
        create_backup,
        "A copy of the state",
        media="application/vnd.sqlite3",
        role="admin",
    ),
    Route(
        "POST",
        V1 + "/cluster/backup/verify",
        verify_backup,
        "Check the backup in the body",
        reply=BackupInfo,
        role="admin",
    ),
    Route(
        "POST",
        V1 + "/cluster/backup/restore",
        restore_backup,
        "Use the backup in the body; the daemon starts again",
        reply=BackupInfo,
        role="admin",
    ),
)
