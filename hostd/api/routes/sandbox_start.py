"""Routes that start sandboxes, new ones and those that go on from a snapshot of another's memory.

The leader waits for an allocation; the request is then passed on to that host, with the allocation.
"""

from __future__ import annotations

import msgspec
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
from hostd.control.apps.registration import known_image
from hostd.control.hosts.host_client import HERE
from hostd.control.work.sandboxes import info_of, row_of
from hostd.errors import PermissionDeniedError, ResourceExhaustedError
from hostd.ids import ContainerId, ImageId, new_id
from hostd.model import (
    MemorySnapshotInfo,
    MemorySnapshotRequest,
    RestoreRequest,
    SandboxInfo,
    SandboxRequest,
)
from hostd.model.allocations import HeldAllocation
from hostd.runtime.placed import Requester
from hostd.sandbox.start import held_by
from hostd.store.memory_snapshots import MemorySnapshot

SNAPSHOT = V1 + "/memory-snapshots/{snapshot}"


async def create_sandbox(request: web.Request) -> web.StreamResponse:
    """POST /api/v1/sandboxes."""
    await _catch_up(request)
    wanted = await body_of(request, SandboxRequest)
    return await _start(request, wanted, await known_image(services_of(request), wanted.image_id))


async def restore_sandbox(request: web.Request) -> web.StreamResponse:
    """POST /api/v1/memory-snapshots/{snapshot}/sandboxes."""
    await _catch_up(request)
    snapshot = await _snapshot_of(request)
    wanted = replace(snapshot.request, name=(await body_of(request, RestoreRequest)).name)
    return await _start(request, wanted, ImageId(wanted.image_id), snapshot)


async def _catch_up(request: web.Request) -> None:
    if HERE in request.headers:
        await services_of(request).store.barrier()  # What it names may be brand new.


async def _start(
    request: web.Request,
    wanted: SandboxRequest,
    image: ImageId,
    snapshot: MemorySnapshot | None = None,
) -> web.StreamResponse:
    services = services_of(request)

    async def here(held: HeldAllocation) -> web.Response:
        await services.fs.prepare_image(image)
        sandbox = await services.sandboxes.create(wanted, image, held=held, origin=snapshot)
        info = info_of(services, await row_of(services, sandbox.id))
        return reply(sandbox_for(services, request, info), status=201)

    if HERE in request.headers:
        return await here(_allocation_in(request, wanted))
    # A function's code must not get the Unix account of whoever calls the function.
    owner = author_of(request) if has_host_directories(wanted.mounts) else owner_of(request)
    requester = Requester(owner, parent=caller_of(request) or "")
    origin = snapshot.host_id if snapshot is not None else None

    async def place() -> web.StreamResponse:
        async with services.placer.sandbox(requester, wanted, image, origin) as placed:
            if placed.peers is None:
                return await here(placed.held)
            services.guests.give_sandbox(placed, wanted, image)
            told = msgspec.json.encode(placed.held).decode()
            path = str(URL(request.path).with_query(gpu=placed.held.gpus, allocation=told))
            return await forward(services, request, placed.host_id, path=path)

    try:
        return await place()
    except ResourceExhaustedError as error:
        if "gpu_id" not in error.fields:
            raise
    services.monitor.refresh_here()  # Its GPU has just gone out of use, so it waits for another.
    return await place()


def _allocation_in(request: web.Request, wanted: SandboxRequest) -> HeldAllocation:
    """What the leader gave the sandbox. Version 0.1.0 tells and reads the GPUs only."""
    if not is_from_host(request):
        raise PermissionDeniedError(
            "only the leader chooses the host of a sandbox", hint=f"leave the header {HERE} out"
        )
    if (told := request.query.get("allocation")) is not None:
        return msgspec.json.decode(told, type=HeldAllocation)
    return held_by(new_id("sb"), wanted, request.query.getall("gpu", []))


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
