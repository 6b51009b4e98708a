"""Routes that start sandboxes, new ones and those that go on from a snapshot of another's memory.

The leader chooses host and GPUs; the request is then passed on to that host, with the GPUs in it.
"""

from __future__ import annotations

from collections.abc import Sequence

from aiohttp import web
from msgspec.structs import replace
from yarl import URL

from hostd.api.auth.sandbox_border import check_sandbox, for_code, new_sandbox
from hostd.api.forwarding import forward
from hostd.api.route import V1, Route, body_of, reply
from hostd.api.routes.sandboxes import BASE, ONE, running_of, there
from hostd.api.services import services_of
from hostd.control.host_client import HERE
from hostd.control.registration import known_image
from hostd.control.sandbox_places import GPU_WAIT_S
from hostd.control.sandboxes import info_of, row_of
from hostd.ids import ContainerId, ImageId, new_id
from hostd.model import (
    MemorySnapshotInfo,
    MemorySnapshotRequest,
    RestoreRequest,
    SandboxInfo,
    SandboxRequest,
)
from hostd.peer.people import is_beyond_loopback
from hostd.scheduler.request import AllocationRequest, Constraints, Demand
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

    async def here(gpus: Sequence[str]) -> web.Response:
        await services.fs.prepare_image(image)
        sandbox = await services.sandboxes.create(wanted, image, gpus=gpus, origin=snapshot)
        return reply(info_of(services, await row_of(services, sandbox.id)), status=201)

    if HERE in request.headers:
        return await here(request.query.getall("gpu", []))
    is_local = wanted.tunnels and not is_beyond_loopback(services.config.web.listen)
    asked = AllocationRequest(
        id=new_id("sb"),
        kind="sandbox",
        owner="",
        name=wanted.name or "",
        submitted_at_us=services.clock.wall_us(),
        demand=Demand(gpu=tuple(wanted.gpu)),
        # On another host nobody could reach its ports.
        constraints=Constraints(only_host=services.host_id if is_local else None),
        image=image,
    )
    async with services.allocator.allocate(asked, timeout_s=GPU_WAIT_S) as allocation:
        gpus = allocation.held.gpus
        if allocation.host_id == services.host_id:
            answer: web.StreamResponse = await here(gpus)
        else:
            path = str(URL(request.path).with_query(gpu=gpus))
            answer = await forward(services, request, allocation.host_id, path=path)
        services.allocator.hand_over(allocation.id)
        return answer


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
