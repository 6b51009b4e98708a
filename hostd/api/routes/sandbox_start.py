"""Routes that start sandboxes, new ones and those that go on from a snapshot of another's memory.

The leader waits for an allocation and writes the attempt. It then passes the request on to that
host, which claims the attempt and answers when the sandbox runs.
"""

from __future__ import annotations

import asyncio

from aiohttp import web
from msgspec.structs import replace
from yarl import URL

from hostd.api.auth.admission import caller_of, is_from_host, owner_of
from hostd.api.auth.sandbox_border import check_sandbox, for_code, new_sandbox
from hostd.api.auth.unix_identity import author_of, has_host_directories
from hostd.api.forwarding import forward
from hostd.api.reader_address import sandbox_for
from hostd.api.route import V1, Route, body_of, reply
from hostd.api.routes.sandboxes import BASE, ONE, running_of, there
from hostd.api.services import services_of
from hostd.compat.v0_2 import rowless_work
from hostd.control.apps.registration import known_image
from hostd.control.hosts.host_client import HERE
from hostd.control.work.sandboxes import check_place, info_of, row_of
from hostd.errors import (
    ConnectionError,
    PermissionDeniedError,
    ResourceExhaustedError,
    TimeoutError,
)
from hostd.ids import ContainerId, ImageId
from hostd.model import (
    MemorySnapshotInfo,
    MemorySnapshotRequest,
    RestoreRequest,
    SandboxInfo,
    SandboxRequest,
)
from hostd.runtime.placed import Requester
from hostd.sandbox import Sandbox, SandboxOrder
from hostd.store.attempt_orders import SCHEMA
from hostd.store.memory_snapshots import MemorySnapshot

SNAPSHOT = V1 + "/memory-snapshots/{snapshot}"


async def create_sandbox(request: web.Request) -> web.StreamResponse:
    """POST /api/v1/sandboxes."""
    if (answer := await _claim_for_leader(request)) is not None:
        return answer
    wanted = await body_of(request, SandboxRequest)
    return await _start(request, wanted, await known_image(services_of(request), wanted.image_id))


async def restore_sandbox(request: web.Request) -> web.StreamResponse:
    """POST /api/v1/memory-snapshots/{snapshot}/sandboxes."""
    if (answer := await _claim_for_leader(request)) is not None:
        return answer
    snapshot = await _snapshot_of(request)
    wanted = replace(snapshot.request, name=(await body_of(request, RestoreRequest)).name)
    return await _start(request, wanted, ImageId(wanted.image_id), snapshot)


async def _claim_for_leader(request: web.Request) -> web.Response | None:
    """Answer if the leader asks for an attempt that it has placed on this host."""
    services = services_of(request)
    if HERE not in request.headers:
        return None
    if not is_from_host(request):
        raise PermissionDeniedError(
            "only the leader chooses the host of a sandbox", hint=f"leave the header {HERE} out"
        )
    if (attempt := request.query.get("attempt")) is not None:
        return await _claim(request, await services.agent.wait_for(attempt, Sandbox))
    await services.store.barrier()  # What the request names may be brand new.
    return None


async def _start(
    request: web.Request,
    wanted: SandboxRequest,
    image: ImageId,
    snapshot: MemorySnapshot | None = None,
) -> web.StreamResponse:
    services = services_of(request)

    order = SandboxOrder(wanted, image, snapshot)

    if HERE in request.headers:  # From a leader that could not write an attempt.
        told, gpus = request.query.get("allocation"), request.query.getall("gpu", [])
        held = rowless_work.allocation_in(told, gpus, wanted)
        return await _claim(request, await services.sandboxes.create(held, order))
    # A function's code must not get the Unix account of whoever calls the function.
    owner = author_of(request) if has_host_directories(wanted.mounts) else owner_of(request)
    requester = Requester(owner, parent=caller_of(request) or "")
    origin = snapshot.host_id if snapshot is not None else None

    async def place() -> web.StreamResponse:
        async with services.placer.sandbox(requester, wanted, image, origin) as placed:
            held, host_id = placed.held, placed.host_id
            check_place(placed, wanted)
            if not services.store.all_hosts_know(SCHEMA):
                if placed.peers is None:
                    return await _claim(request, await services.sandboxes.create(held, order))
                services.guests.give(order.needs(held, host_id))
                path = str(URL(request.path).with_query(rowless_work.query_for(held)))
                return await forward(services, request, host_id, path=path)
            record = order.record(held.id, host_id, held.owner, at_us=services.clock.wall_us())
            try:
                await services.single_attempts.place(order.needs(held, host_id), order, record)
                if placed.peers is None:
                    return await _claim(request, await services.agent.wait_for(held.id, Sandbox))
                path = str(URL(request.path).with_query(attempt=held.id))
                return await forward(services, request, host_id, path=path)
            except (asyncio.CancelledError, ConnectionError, TimeoutError):
                services.single_attempts.abandon(held.id, "the client went while it started")
                raise

    try:
        return await place()
    except ResourceExhaustedError as error:
        if "gpu_id" not in error.fields:
            raise
    services.monitor.refresh_here()  # Its GPU has just gone out of use, so it waits for another.
    return await place()


async def _claim(request: web.Request, sandbox: Sandbox) -> web.Response:
    """Let a sandbox of this host start, and answer when it runs."""
    services = services_of(request)
    await sandbox.wait_started()
    info = info_of(services, await row_of(services, sandbox.id))
    return reply(sandbox_for(services, request, info), status=201)


@there
async def snapshot_memory(request: web.Request) -> web.Response:
    """POST /api/v1/sandboxes/{id}/memory-snapshots."""
    sandbox, wanted = await running_of(request), await body_of(request, MemorySnapshotRequest)
    snapshot = await services_of(request).sandboxes.snapshots.of_memory(sandbox, wanted.ttl_s)
    return reply(_info(snapshot), status=201)


async def show_memory_snapshot(request: web.Request) -> web.Response:
    """GET /api/v1/memory-snapshots/{snapshot}."""
    return reply(_info(await _snapshot_of(request)))


async def _snapshot_of(request: web.Request) -> MemorySnapshot:
    services, snapshot_id = services_of(request), request.match_info["snapshot"]
    return await services.store.memory_snapshots.get(snapshot_id, services.clock.wall_us())


def _info(snapshot: MemorySnapshot) -> MemorySnapshotInfo:
    return MemorySnapshotInfo(
        id=snapshot.id, sandbox_id=snapshot.sandbox_id, expires_at_us=snapshot.expires_at_us
    )


async def _own_snapshot(request: web.Request, caller: ContainerId) -> None:
    """The container could have made the sandbox that it is of."""
    await check_sandbox(request, caller, (await _snapshot_of(request)).request)


ROUTES = for_code(
    Route(
        "POST",
        BASE,
        create_sandbox,
        "Start a sandbox",
        request=SandboxRequest,
        containers=new_sandbox,
        reply=SandboxInfo,
    ),
    Route(
        "POST",
        ONE + "/memory-snapshots",
        snapshot_memory,
        "Save a sandbox's running programs with its files",
        request=MemorySnapshotRequest,
        reply=MemorySnapshotInfo,
    ),
    Route(
        "GET",
        SNAPSHOT,
        show_memory_snapshot,
        "Show a snapshot of a sandbox's memory",
        containers=_own_snapshot,
        reply=MemorySnapshotInfo,
    ),
    Route(
        "POST",
        SNAPSHOT + "/sandboxes",
        restore_sandbox,
        "Start a sandbox that goes on where the snapshot was taken",
        request=RestoreRequest,
        containers=_own_snapshot,
        reply=SandboxInfo,
    ),
)
